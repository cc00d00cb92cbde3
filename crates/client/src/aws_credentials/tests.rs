//! The sources of keys, against one mock on loopback that replaces every default address.

use super::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

const AWS: &str = "aws:eu-west-1";
const ELSEWHERE: &str = "http://127.0.0.1:1";
const CONTAINER: (&str, &str) = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "URL/container?a=b");

struct Mock {
    url: String,
    folder: tempfile::TempDir,
    requests: Arc<Mutex<Vec<String>>>,
    /// Requests that start with this text get this status, or no response for 0.
    fault: Arc<Mutex<(&'static str, u16)>>,
}

impl Mock {
    async fn start(config: &str) -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mock = Mock {
            url: format!("http://{}", listener.local_addr().unwrap()),
            folder: tempfile::tempdir().unwrap(),
            requests: Arc::default(),
            fault: Arc::new(Mutex::new(("none", 0))),
        };
        std::fs::write(mock.folder.path().join("config"), mock.expand(config)).unwrap();
        std::fs::write(mock.folder.path().join("token"), "a+token\n").unwrap();
        let requests = mock.requests.clone();
        let fault = mock.fault.clone();
        tokio::spawn(async move {
            let mut held = Vec::new();
            loop {
                let mut socket = listener.accept().await.unwrap().0;
                let mut bytes = Vec::new();
                while !is_complete(&bytes) && socket.read_buf(&mut bytes).await.unwrap() > 0 {}
                let request = String::from_utf8(bytes).unwrap();
                let (start, status) = *fault.lock().unwrap();
                let status = if request.starts_with(start) { status } else { 200 };
                let body = body(&request);
                requests.lock().unwrap().push(request);
                if status != 0 {
                    let response = format!(
                        "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}",
                        body.len()
                    );
                    socket.write_all(response.as_bytes()).await.unwrap();
                }
                held.push(socket);
            }
        });
        mock
    }

    fn expand(&self, text: &str) -> String {
        text.replace("URL", &self.url).replace("FOLDER", self.folder.path().to_str().unwrap())
    }

    fn credentials(&self, profile: Option<&str>, url: &str, more: &[(&str, &str)]) -> Credentials {
        let base = [
            ("AWS_CONFIG_FILE", "FOLDER/config"),
            ("AWS_SHARED_CREDENTIALS_FILE", "FOLDER/none"),
            ("AWS_ENDPOINT_URL_STS", "URL"),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "URL/"),
            ("AWS_METADATA_SERVICE_TIMEOUT", "600"),
        ];
        let owned = Vec::from_iter(
            base.iter().chain(more).map(|(name, value)| (*name, self.expand(value))),
        );
        let variables = Vec::from_iter(owned.iter().map(|(name, value)| (*name, value.as_str())));
        Credentials::find_in(&Environment::of(&variables), profile, "SOURCE")
            .unwrap()
            .for_url(url, None)
    }

    async fn id(&self, profile: Option<&str>, more: &[(&str, &str)]) -> String {
        let key = self.credentials(profile, AWS, more).key().await;
        key.map_or_else(|error| format!("{error:#}"), |key| key.id)
    }

    fn assert_last_has(&self, parts: &[&str]) {
        let last = self.requests.lock().unwrap().last().unwrap().clone();
        assert!(parts.iter().all(|part| last.contains(part)), "{last}");
    }

    fn count(&self) -> usize {
        self.requests.lock().unwrap().len()
    }
}

fn is_complete(request: &[u8]) -> bool {
    let request = String::from_utf8_lossy(request);
    request.split_once("\r\n\r\n").is_some_and(|(head, body)| {
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        body.len() == length.map_or(0, |it| it.parse().unwrap())
    })
}

fn body(request: &str) -> String {
    let json = |id: &str| {
        format!(
            r#"{{"AccessKeyId":"{id}","SecretAccessKey":"s3cr3t","Token":"t","Expiration":"2999-01-01T00:00:00Z"}}"#
        )
    };
    match request.split(' ').nth(1).unwrap() {
        "/latest/api/token" => "session".to_owned(),
        "/latest/meta-data/iam/security-credentials/" => "role\n".to_owned(),
        "/latest/meta-data/iam/security-credentials/role" => json("instance"),
        "/container?a=b" => json("container"),
        _ => {
            let role = request.split_once("RoleArn=").unwrap().1.split('&').next().unwrap();
            format!(
                "<R><Code>Denied</Code><AccessKeyId>{role}</AccessKeyId><SecretAccessKey>s3cr3t</SecretAccessKey>\
                 <SessionToken>t</SessionToken><Expiration>2999-01-01T00:00:00.5Z</Expiration></R>"
            )
        }
    }
}

#[tokio::test]
async fn each_source_takes_precedence_over_the_later_ones() {
    let mock =
        Mock::start("[profile p]\naws_access_key_id = profile\naws_secret_access_key = s").await;
    let mut variables = Vec::new();
    for (more, id, sent) in [
        (vec![], "instance", "x-aws-ec2-metadata-token: session"),
        (
            vec![CONTAINER, ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "b")],
            "container",
            "authorization: b",
        ),
        (
            vec![("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "FOLDER/token")],
            "container",
            "authorization: a+token\r",
        ),
        (
            vec![("AWS_WEB_IDENTITY_TOKEN_FILE", "FOLDER/token"), ("AWS_ROLE_ARN", "web")],
            "web",
            "Token=a%2Btoken&",
        ),
        (vec![("AWS_PROFILE", "p")], "profile", ""),
        (vec![("AWS_ACCESS_KEY_ID", "plain"), ("AWS_SECRET_ACCESS_KEY", "s")], "plain", ""),
        (
            vec![("SOURCE_AWS_ACCESS_KEY_ID", "side"), ("SOURCE_AWS_SECRET_ACCESS_KEY", "s")],
            "side",
            "",
        ),
    ] {
        variables.extend(more);
        assert_eq!(mock.id(None, &variables).await, id);
        mock.assert_last_has(&[sent]);
    }
    assert_eq!(mock.id(Some("p"), &variables).await, "profile");
}

#[tokio::test]
async fn profiles_assume_roles_and_run_processes() {
    let mock = Mock::start(
        r#"[own]
        role_arn = first
        source_profile = own
        aws_access_key_id = static
        aws_secret_access_key = s
        [machine]
        role_arn = second
        credential_source = Ec2InstanceMetadata
        [chained]
        role_arn = third
        source_profile = machine
        external_id = e
        [web]
        role_arn = fourth
        web_identity_token_file = FOLDER/token
        [loop]
        role_arn = r
        source_profile = loop
        [settings]
        region = r
        [sso]
        sso_session = s
        [both]
        sso_start_url = URL
        credential_process = echo '{"Version":1,"AccessKeyId":"process","SecretAccessKey":"s"}'
        [version]
        credential_process = echo '{"Version":"s3cr3t","AccessKeyId":"a","SecretAccessKey":"s"}'
        [time]
        credential_process = echo '{"Version":1,"AccessKeyId":"a","SecretAccessKey":"s","Expiration":"s3cr3t"}'"#,
    )
    .await;
    assert_eq!(mock.id(Some("own"), &[]).await, "first");
    mock.assert_last_has(&["Credential=static/", "/eu-west-1/sts/", "Action=AssumeRole&"]);
    assert_eq!(mock.id(Some("chained"), &[]).await, "third");
    mock.assert_last_has(&["Credential=second/", "ExternalId=e", "x-amz-security-token: t"]);
    *mock.fault.lock().unwrap() = ("POST", 403);
    for (profile, expected) in [
        ("both", "process"),
        ("settings", "instance"),
        ("web", "status 403 (Denied)"),
        ("loop", "form a loop"),
        ("sso", "--profile sso`"),
        ("absent", "~/.aws/credentials"),
        ("version", "Version 1"),
        ("time", "RFC 3339"),
    ] {
        let found = mock.id(Some(profile), &[]).await;
        assert!(found.ends_with(expected) && !found.contains("s3cr3t"), "{found}");
    }
}

#[tokio::test]
async fn the_instance_metadata_and_its_first_version_can_be_disabled() {
    let mock = Mock::start("").await;
    assert!(mock.id(None, &[("AWS_EC2_METADATA_DISABLED", "true")]).await.ends_with("disabled"));
    assert_eq!(mock.count(), 0);
    *mock.fault.lock().unwrap() = ("PUT", 404);
    assert_eq!(mock.id(None, &[]).await, "instance");
    assert!(mock.id(None, &[("AWS_EC2_METADATA_V1_DISABLED", "true")]).await.ends_with("404"));
}

#[tokio::test]
async fn a_key_is_renewed_early_and_kept_while_its_source_fails() {
    let mock = Mock::start("").await;
    let credentials = mock.credentials(None, AWS, &[CONTAINER]);
    let (key, _) = tokio::try_join!(credentials.key(), credentials.key()).unwrap();
    credentials.key().await.unwrap();
    assert_eq!(mock.count(), 1);
    let expires_ms = lock(&credentials.cache).lease.as_ref().unwrap().expires_ms;
    assert_eq!(lock(&credentials.cache).renew_ms, expires_ms - RENEWAL_MARGIN_MS);

    *mock.fault.lock().unwrap() = ("GET", 500);
    lock(&credentials.cache).renew_ms = 0;
    while lock(&credentials.cache).renew_ms == 0 {
        assert_eq!(credentials.key().await.unwrap().id, "container");
        tokio::task::yield_now().await;
    }
    assert_eq!(mock.count(), 2);
    assert!(credentials.discard(&key).await);
    assert!(credentials.key().await.unwrap_err().to_string().ends_with("role: status 500"));
}

#[tokio::test]
async fn an_endpoint_outside_aws_needs_a_role_only_after_it_rejects_the_placeholder() {
    let mock = Mock::start("").await;
    *mock.fault.lock().unwrap() = ("", 0);
    let silent = mock.credentials(None, ELSEWHERE, &[]);
    let key = tokio::time::timeout(Duration::from_secs(60), silent.key()).await.unwrap().unwrap();
    assert_eq!(key.id, PLACEHOLDER_ID);

    let mock = Mock::start("").await;
    let credentials = mock.credentials(None, ELSEWHERE, &[]);
    assert!(credentials.discard(&key).await);
    assert_eq!(credentials.key().await.unwrap().id, "instance");
}

#[test]
fn default_addresses_are_used_only_where_they_apply() {
    let files = [("AWS_CONFIG_FILE", "/none/such"), ("AWS_SHARED_CREDENTIALS_FILE", "/none/such")];
    assert!(Chain::of(&Profile::read(&Environment::of(&files), None).unwrap()).is_empty());
    for (url, is_agent) in [("http://[::1]/", true), ("https://a/", true), ("http://a/", false)] {
        assert_eq!(roles::is_container_agent(&url.parse().unwrap()), is_agent);
    }
}
