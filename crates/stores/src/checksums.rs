//! Adds `Content-MD5` to the uploads to Azure and Google Cloud Storage, which then refuse a body that was damaged on
//! its way. The client library sends a checksum only to S3.
//!
//! # Invariants
//!
//! - An Azure Shared Key signature covers the checksum.
//!
//! Tested below, against a server on loopback.

use crate::proxies::Proxies;
use async_trait::async_trait;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::ClientOptions;
use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};

#[derive(Debug, Clone)]
pub struct Checksums {
    pub proxies: Proxies,
    /// The credentials with which an upload to Azure is signed again.
    pub azure: Option<AzureCredentialProvider>,
}

impl HttpConnector for Checksums {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let inner = self.proxies.connect(options)?;
        Ok(HttpClient::new(Client { inner, checksums: self.clone() }))
    }
}

impl Checksums {
    /// Replaces a Shared Key signature. Tokens and shared access signatures do not depend on the headers.
    async fn sign(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        let Some(credentials) = &self.azure else {
            return Ok(());
        };
        let Some(account) = signing_account(request) else {
            return Ok(());
        };
        let credential = credentials.get_credential().await?;
        request.headers_mut().remove("authorization");
        AzureAuthorizer::new(&credential, &account).try_authorize(request)
    }
}

fn signing_account(request: &HttpRequest) -> Option<String> {
    let authorization = request.headers().get("authorization")?.to_str().ok()?;
    Some(authorization.strip_prefix("SharedKey ")?.split_once(':')?.0.to_owned())
}

#[derive(Debug)]
struct Client {
    inner: HttpClient,
    checksums: Checksums,
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method().as_str() == "PUT" {
            let body = request.body().clone().collect().await?.to_bytes();
            let digest = meridian_runtime::blocking(move || Md5::digest(&body)).await;
            let value = BASE64_STANDARD.encode(digest).parse().expect("Base64 is a valid header");
            request.headers_mut().insert("content-md5", value);
            let signed = self.checksums.sign(&mut request).await;
            signed.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        }
        self.inner.execute(request).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_backup::store::is_denied;
    use meridian_config::{StoreConfig, UrlStore};
    use object_store::path::Path;
    use object_store::{ObjectStore, ObjectStoreExt, PutMode};
    use ring::hmac;
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    /// The digest of `abc` in RFC 1321.
    const ABC_MD5: &str = "kAFQmDzST7DWlj99KOF/cg==";
    const CREATED: &str = "201 Created\r\nETag: \"1\"\r\nContent-Length: 0\r\n\r\n";

    /// Responds to one request, and returns its headers.
    async fn respond(listener: &TcpListener, response: &str) -> BTreeMap<String, String> {
        let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
        let mut headers = BTreeMap::new();
        while let Some(line) = lines.next_line().await.unwrap().filter(|line| !line.is_empty()) {
            headers.extend(line.split_once(": ").map(|(k, v)| (k.to_lowercase(), v.to_owned())));
        }
        let mut stream = lines.into_inner();
        let length = &headers["content-length"];
        stream.read_exact(&mut vec![0; length.parse().unwrap()]).await.unwrap();
        let response = response.replacen("\r\n", "\r\nConnection: close\r\n", 1);
        stream.write_all(format!("HTTP/1.1 {response}").as_bytes()).await.unwrap();
        headers
    }

    fn open(url: &str, options: &[(&str, &str)]) -> Arc<dyn ObjectStore> {
        let options = options.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        let store = UrlStore { url: url.to_owned(), options: options.collect() };
        crate::open_vault(&StoreConfig::Url(store)).unwrap()
    }

    async fn azure(option: &str, credential: &str) -> (TcpListener, Arc<dyn ObjectStore>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let options = [
            ("azure_storage_account_name", "account"),
            ("azure_storage_endpoint", &endpoint),
            ("azure_allow_http", "true"),
            (option, credential),
        ];
        (listener, open("az://vault", &options))
    }

    #[tokio::test]
    async fn the_shared_key_signature_of_an_upload_covers_its_checksum() {
        let key = b"the key of the account";
        let (listener, store) =
            azure("azure_storage_account_key", &BASE64_STANDARD.encode(key)).await;
        let path = Path::from("a/b");
        let put = store.put_opts(&path, "abc".into(), PutMode::Create.into());
        let (headers, put) = tokio::join!(respond(&listener, CREATED), put);
        put.unwrap();
        assert_eq!(headers["content-md5"], ABC_MD5);
        // The string to sign, as "Authorize with Shared Key" in Azure's documentation defines it.
        let standard = "content-encoding content-language content-length content-md5 content-type \
                        date if-modified-since if-match if-none-match if-unmodified-since range";
        let mut lines = vec!["PUT".to_owned()];
        lines.extend(standard.split(' ').map(|it| headers.get(it).cloned().unwrap_or_default()));
        let canonical = headers.iter().filter(|(name, _)| name.starts_with("x-ms-"));
        lines.extend(canonical.map(|(name, value)| format!("{name}:{value}")));
        lines.push("/account/vault/a/b".to_owned());
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), lines.join("\n").as_bytes());
        let expected = format!("SharedKey account:{}", BASE64_STANDARD.encode(tag));
        assert_eq!(headers["authorization"], expected);
    }

    #[tokio::test]
    async fn an_upload_with_a_token_has_a_checksum_and_keeps_the_token() {
        let (listener, azure) = azure("azure_storage_token", "token").await;
        let account = format!(
            r#"{{"gcs_base_url": "http://{}", "disable_oauth": true, "client_email": "",
                "private_key": "", "private_key_id": ""}}"#,
            listener.local_addr().unwrap()
        );
        let options = [("google_service_account_key", &*account), ("google_bearer_token", "token")];
        let path = Path::from("a");
        for store in [azure, open("gs://vault", &options)] {
            let (headers, put) =
                tokio::join!(respond(&listener, CREATED), store.put(&path, "abc".into()));
            put.unwrap();
            assert_eq!(headers["content-md5"], ABC_MD5);
            assert_eq!(headers["authorization"], "Bearer token");
        }
    }

    #[tokio::test]
    async fn a_deletion_that_azure_refuses_within_a_batch_is_a_denial() {
        let (listener, store) = azure("azure_storage_token", "token").await;
        let path = Path::from("a");
        for (status, expected) in [
            ("409 This operation is not permitted as the blob is immutable due to a policy.", true),
            ("403 This request is not authorized to perform this operation.", true),
            ("409 The specified container is being deleted.", false),
            ("503 The server is busy.", false),
        ] {
            let body = format!(
                "--b\r\nContent-Type: application/http\r\nContent-ID: 0\r\n\r\n\
                 HTTP/1.1 {status}\r\nx-ms-version: 2023-11-03\r\n\r\n\r\n--b--\r\n"
            );
            let response = format!(
                "202 Accepted\r\nContent-Type: multipart/mixed; boundary=b\r\n\
                 Content-Length: {}\r\n\r\n{body}",
                body.len()
            );
            let (_, deleted) = tokio::join!(respond(&listener, &response), store.delete(&path));
            let error = deleted.unwrap_err();
            assert_eq!(is_denied(&error), expected, "{error}");
        }
    }
}
