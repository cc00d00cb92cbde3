//! The sources of keys, against one mock on loopback that replaces every default address.

use super::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

const AWS: &str = "aws:eu-west-1";
const ELSEWHERE: &str = "http://127.0.0.1:1";
const CONTAINER: (&str, &str) = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "URL/container?a=b");
const REFUSAL: &str =
    "<ErrorResponse><Error><Code>Denied</Code><Message>s3cr3t</Message></Error></ErrorResponse>";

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
                let body = if status == 403 { REFUSAL.to_owned() } else { body(&request) };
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

    fn environment(&self, more: &[(&str, &str)]) -> Environment {
        let base = [
            ("AWS_CONFIG_FILE", "FOLDER/config"),
            ("AWS_SHARED_CREDENTIALS_FILE", "FOLDER/credentials"),
            ("AWS_ENDPOINT_URL_STS", "URL"),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "URL/"),
            ("AWS_METADATA_SERVICE_TIMEOUT", "600"),
        ];
        let owned = Vec::from_iter(
            base.iter().chain(more).map(|(name, value)| (*name, self.expand(value))),
        );
        let variables = Vec::from_iter(owned.iter().map(|(name, value)| (*name, value.as_str())));
        Environment::of(&variables)
    }

    fn credentials(&self, profile: Option<&str>, url: &str, more: &[(&str, &str)]) -> Credentials {
        Credentials::find_in(&self.environment(more), profile, "SOURCE").unwrap().for_url(url, None)
    }

    fn write(&self, file: &str, contents: impl AsRef<[u8]>) {
        std::fs::write(self.folder.path().join(file), contents).unwrap();
    }

    async fn id(&self, profile: Option<&str>, more: &[(&str, &str)]) -> String {
        let key = match Credentials::find_in(&self.environment(more), profile, "SOURCE") {
            Ok(credentials) => credentials.for_url(AWS, None).key().await,
            Err(error) => Err(error),
        };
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
            let action = request.split_once("Action=").unwrap().1.split('&').next().unwrap();
            format!(
                "<{action}Response><{action}Result><Credentials><AccessKeyId>{role}</AccessKeyId>\
                 <SecretAccessKey>s3cr3t</SecretAccessKey><SessionToken>t</SessionToken>\
                 <Expiration>2999-01-01T00:00:00.5Z</Expiration></Credentials></{action}Result></{action}Response>"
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
            "Token=a%2Btoken",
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
        r#"[profile own]
role_arn = first
source_profile = own
aws_access_key_id = static
aws_secret_access_key = s
[profile machine]
role_arn = second
credential_source = Ec2InstanceMetadata
[profile chained]
role_arn = third
source_profile = machine
external_id = e
duration_seconds = 900
[profile web]
role_arn = fourth
web_identity_token_file = FOLDER/token
[profile loop]
role_arn = r
source_profile = loop
[profile settings]
region = r
[profile sso]
sso_session = s
[profile both]
sso_start_url = URL
credential_process = echo '{"Version":1,"AccessKeyId":"process","SecretAccessKey":"s"}'
[profile version]
credential_process = echo '{"Version":"s3cr3t","AccessKeyId":"a","SecretAccessKey":"s"}'
[profile time]
credential_process = echo '{"Version":1,"AccessKeyId":"a","SecretAccessKey":"s","Expiration":"s3cr3t"}'"#,
    )
    .await;
    assert_eq!(mock.id(Some("own"), &[]).await, "first");
    mock.assert_last_has(&["Credential=static/", "/eu-west-1/sts/", "Action=AssumeRole&"]);
    assert_eq!(mock.id(Some("chained"), &[]).await, "third");
    mock.assert_last_has(&[
        "Credential=second/",
        "ExternalId=e",
        "DurationSeconds=900",
        "x-amz-security-token: t",
    ]);
    *mock.fault.lock().unwrap() = ("POST", 403);
    for (profile, expected) in [
        ("both", "process"),
        ("settings", "instance"),
        ("web", "STS refused (Denied)"),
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

/// Replaces `RIGHT` and `WRONG` with keys of these ids, and `PROCESS` with a command whose key has the id `process`.
fn with_keys(text: &str) -> String {
    let key = |id: &str| format!("aws_access_key_id = {id}\naws_secret_access_key = s3cr3t\n");
    let output = r#"{"Version":1,"AccessKeyId":"process","SecretAccessKey":"s3cr3t"}"#;
    text.replace("RIGHT", &key("right"))
        .replace("WRONG", &key("wrong"))
        .replace("PROCESS", &format!("credential_process = echo '{output}'\n"))
}

#[tokio::test]
async fn a_profile_yields_the_key_that_the_aws_cli_uses() {
    let mock = Mock::start("").await;
    for (name, config, credentials, id) in [
        ("a", "", "[a] # note\nRIGHT[ab]\nWRONG", "right"),
        ("a", "", "[a]\nAWS_ACCESS_KEY_ID=right\nAws_Secret_Access_Key   =   s", "right"),
        ("arn:aws:iam::1:user/a", "", "[arn:aws:iam::1:user/a]\nRIGHT", "right"),
        ("a", "[profile a]\nWRONG", "[a]\nRIGHT", "right"),
        ("a", "[profile a]\nPROCESS", "[a]\nRIGHT", "right"),
        ("a", "[profile a]\nWRONGPROCESS", "", "process"),
        ("a", "[profile a]\nPROCESS[a]\nWRONG", "[profile a]\nWRONG", "process"),
        ("a", "[profile a]\ns3 =\n  aws_access_key_id = wrong\nRIGHT", "", "right"),
        ("a", "[profile 'b c']\nWRONG[profile a]\nRIGHT", "", "right"),
        ("default", "[default]\nRIGHT", "", "right"),
        ("default", "[profile default]\nRIGHT", "", "right"),
    ] {
        mock.write("config", with_keys(config));
        mock.write("credentials", with_keys(credentials));
        assert_eq!(mock.id(Some(name), &[]).await, id, "{config:?} {credentials:?}");
    }
    assert_eq!(mock.count(), 0);
}

#[tokio::test]
async fn a_form_that_could_select_another_key_is_refused() {
    let mock = Mock::start("").await;
    for (name, config, credentials, reason) in [
        ("a", "[profile a]\nWRONG", "[a]\n  RIGHT", "line 2 is indented"),
        ("a", "", "[a]\nRIGHT  # s3cr3t", "line 4 is indented"),
        ("a", "[profile a]\nWRONG", "[b]\n  RIGHT", "on line 2"),
        ("a", "[profile a]\nWRONG", "[a]\naws_access_key_id: s3cr3t", "`name = value`"),
        ("a", "[profile a]\nWRONGcredential_process: b --c=s3cr3t", "", "`name = value`"),
        ("a b", "[profile 'a b']\nRIGHT", "", "rename the profile"),
        ("a", "[profile \"a\"]\nrole_arn = r", "[a]\nWRONG", "write it as [profile a]"),
        ("default", "[profile 'default']\nRIGHT", "", "write it as [profile default]"),
        ("a", "[profile a]\nRIGHT", "[ a ]\nWRONG", "write it as [a]"),
        ("default", "[profile default]\nWRONG[default]\nRIGHT", "", "merge its sections"),
        ("a", "", "[DEFAULT]\nRIGHT[a]\nregion = r", "[DEFAULT]"),
        ("a", "[profile a]\ncredential_process = false #s3cr3t", "", "use a script"),
        ("a", "[profile a]\nWRONG", "[a]\naws_access_key_id = b", "in the same file"),
        ("a", "[profile a]\nsso_role_name = r", "[a]\nWRONG", "export-credentials"),
        ("a", "[a]\nWRONG", "", "[profile a] in ~/.aws/config"),
    ] {
        mock.write("config", with_keys(config));
        mock.write("credentials", with_keys(credentials));
        let error = mock.id(Some(name), &[]).await;
        assert!(error.contains(reason) && !error.contains("s3cr3t"), "{reason}: {error}");
    }
    assert!(mock.id(None, &[("AWS_ACCESS_KEY_ID", "a")]).await.starts_with("set both"));
    assert_eq!(mock.count(), 0);
}

#[tokio::test]
async fn a_file_with_a_byte_order_mark_reads_like_a_clean_one() {
    let mock = Mock::start("").await;
    let text = with_keys("\u{feff}[default]\nRIGHT").replace('\n', "\r\n");
    let little_endian = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    let big_endian = Vec::from_iter(text.encode_utf16().flat_map(u16::to_be_bytes));
    for bytes in [text.into_bytes(), little_endian, big_endian] {
        mock.write("credentials", bytes);
        assert_eq!(mock.id(None, &[]).await, "right");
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
