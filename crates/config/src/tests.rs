//! Tests of `config`.

use super::*;
use std::time::Duration;

/// Stores with the schemes `few` and `other`, whose options begin so.
pub(super) struct FewKinds;

impl StoreKinds for FewKinds {
    fn accepts_option(&self, url: &str, option: &str) -> bool {
        let scheme = url.split_once("://").map_or("", |(scheme, _)| scheme);
        ["few_region", "other_token"].contains(&option) && option.starts_with(scheme)
    }

    fn check(&self, store: &UrlStore) -> Result<(), String> {
        let known = ["few://", "other://"].iter().any(|scheme| store.url.starts_with(scheme));
        if known { Ok(()) } else { Err(format!("{} is no store", store.url)) }
    }
}

pub(super) fn table(text: &str) -> toml::Table {
    toml::from_str(text).unwrap()
}

pub(super) fn node(text: &str) -> Result<NodeConfig, String> {
    NodeConfig::from_table(table(text), &FewKinds).map_err(|e| e.to_string())
}

pub(super) const PLAIN: &str = r#"
node_id = 1
region = "us-east-1"
listen_client = "127.0.0.1:8000"
listen_admin = "127.0.0.1:8100"
listen_peer = "127.0.0.1:8200"
data_dir = "/tmp/one"
"#;

#[test]
fn a_plain_file_has_defaults() {
    let config = node(PLAIN).unwrap();
    assert_eq!(config.partitions, 4);
    assert_eq!(config.engine, EngineChoice::Lsm);
    assert_eq!(config.region_failure_policy, FailurePolicy::Manual);
    assert_eq!(config.advertise_peer.as_str(), "127.0.0.1:8200");
    assert_eq!(config.latency, Duration::ZERO);
}

#[test]
fn memory_settings_have_an_upper_limit() {
    let limit: u64 = 16 << 40;
    for part in ["engine_memory", "engine_cache", "vector_cache", "request_memory", "backup_memory"]
    {
        node(&format!("{PLAIN}{part}_bytes = {limit}")).unwrap();
        let error = node(&format!("{PLAIN}{part}_bytes = {}", limit + 1)).unwrap_err();
        assert!(error.contains(&format!("to {limit} (16 TiB); found")), "{error}");
    }
}

#[test]
fn every_mistake_is_reported_at_once() {
    let text = PLAIN.replace("node_id = 1", "node_id = \"one\"").replace("8100\"", "\"")
        + "engine = \"rocksdb\"\nlisten_pear = \"127.0.0.1:1\"\npartitions = 0\nseeds = [\"a\"]\n";
    let NodeErrors(fields, text) = errors(&text);
    assert_eq!(
        fields,
        ["engine", "listen_admin", "listen_pear", "node_id", "partitions", "seeds"],
        "{text}"
    );
    assert!(text.contains("6 mistakes"), "{text}");
    assert!(text.contains("did you mean `listen_peer`?"), "{text}");
    assert!(text.contains("must be an integer from 1 to 1024; found 0"), "{text}");
    assert!(text.contains("must be `\"lsm\"` or `\"sled\"`; found \"rocksdb\""), "{text}");
}

#[test]
fn the_errors_of_the_wrong_file_are_short() {
    let long = "x".repeat(100_000);
    let many: String = (0..1000).map(|number| format!("key{number} = 1\n")).collect();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("node.toml");
    std::fs::write(&file, &long).unwrap();
    for error in [
        read_table(&file, &Overrides::default()).unwrap_err().to_string(),
        node(&format!("{PLAIN}partitions = '{long}'")).unwrap_err(),
        node(&format!("{PLAIN}{long} = 1")).unwrap_err(),
        node(&format!("{PLAIN}{many}")).unwrap_err(),
    ] {
        assert!(error.len() < 5000, "{}", error.len());
    }
}

struct NodeErrors(Vec<String>, String);

fn errors(text: &str) -> NodeErrors {
    let errors = NodeConfig::from_table(table(text), &FewKinds).unwrap_err();
    let mut fields: Vec<String> = errors.0.iter().map(|p| p.field.clone()).collect();
    fields.sort();
    NodeErrors(fields, errors.to_string())
}

#[test]
fn what_must_be_there_is_named() {
    let NodeErrors(fields, _) = errors("");
    let required = NODE_FIELDS.iter().filter(|d| d.default.is_empty()).map(|d| d.name);
    let mut required: Vec<&str> = required.collect();
    required.sort_unstable();
    assert_eq!(fields, required);
}

#[test]
fn auto_join_needs_authenticated_peers() {
    let text = PLAIN.to_owned() + "auto_join = true\n";
    assert_eq!(errors(&text).0, ["auto_join"]);
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, "0123456789abcdef0123456789abcdef").unwrap();
    let config = node(&format!("{text}cluster_secret_file = {:?}", secret.path())).unwrap();
    assert!(config.auto_join);
    assert_eq!(node(&config.to_toml()).unwrap(), config);
}

#[test]
fn an_empty_zone_is_the_default_zone() {
    assert_eq!(node(&format!("{PLAIN}zone = ''")).unwrap(), node(PLAIN).unwrap());
}

#[test]
fn addresses_beyond_this_machine_need_a_secret() {
    let exposed = PLAIN.replace("127.0.0.1:8200", "10.0.0.1:8200");
    let NodeErrors(fields, text) = errors(&exposed);
    assert_eq!(fields, ["cluster_secret_file"]);
    assert!(text.contains("10.0.0.1:8200"), "{text}");
    let NodeErrors(fields, _) = errors(&(PLAIN.to_owned() + "seeds = [\"db-1.example:8200\"]"));
    assert_eq!(fields, ["cluster_secret_file"]);

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret");
    std::fs::write(&file, "short\n").unwrap();
    let with_secret = format!("{exposed}\ncluster_secret_file = {file:?}\n");
    let NodeErrors(_, text) = errors(&with_secret);
    assert!(text.contains("fewer than 16 bytes"), "{text}");
    std::fs::write(&file, "a-secret-of-the-cluster\n").unwrap();
    let config = node(&with_secret).unwrap();
    assert_eq!(config.cluster_secret.as_ref().unwrap().reveal(), "a-secret-of-the-cluster");
    assert!(config.to_display_text().contains("# cluster_secret = <hidden>"));
    assert!(!format!("{config:?}{}", config.to_display_text()).contains("a-secret-of"));
}

#[test]
fn access_keys_without_required_s3_permissions_are_warned_about() {
    let warns = |settings: &str| {
        let config = node(&format!("{PLAIN}{settings}")).unwrap();
        assert_eq!(node(&config.to_toml()).unwrap(), config);
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
        tracing::subscriber::with_default(subscriber, || config.warn_about_insecure_settings());
        std::fs::read_to_string(&log).unwrap().contains("`require_s3_permissions = true`")
    };
    assert!(warns("require_access_keys = true\n"));
    assert!(!warns("require_access_keys = true\nrequire_s3_permissions = true\n"));
    assert!(!warns(""), "no policy is evaluated");
}

#[test]
fn a_wildcard_must_be_advertised() {
    let NodeErrors(fields, _) = errors(&PLAIN.replace("127.0.0.1:8100", "0.0.0.0:8100"));
    assert_eq!(fields, ["advertise_admin", "cluster_secret_file"]);
}

#[test]
fn what_is_printed_reads_back() {
    let config = node(&(PLAIN.to_owned() + "latency_ms = 60\nseeds = [\"[::1]:8200\"]")).unwrap();
    assert_eq!(
        NodeConfig::from_table(table(&config.to_display_text()), &FewKinds).unwrap(),
        config
    );
    let config = RouterConfig::from_table(table(ROUTER)).unwrap();
    assert_eq!(RouterConfig::from_table(table(&config.to_display_text())).unwrap(), config);
}

#[test]
fn overrides_replace_the_file() {
    let environment = [
        ("MERIDIAN_PARTITIONS".to_owned(), "8".to_owned()),
        ("MERIDIAN_REGION".to_owned(), "eu-west-1".to_owned()),
        ("MERIDIAN_OTHER".to_owned(), "x".to_owned()),
    ];
    let mut overrides = Overrides::from_environment(environment.into_iter(), NODE_FIELDS);
    assert!(overrides.add("partitions=16"));
    assert!(overrides.add("seeds=[\"127.0.0.1:8201\"]"));
    assert!(!overrides.add("partitions"));
    let mut written = table(PLAIN);
    overrides.apply(&mut written);
    let config = NodeConfig::from_table(written, &FewKinds).unwrap();
    assert_eq!((config.partitions, config.region.as_str()), (16, "eu-west-1"));
    assert_eq!(config.seeds.len(), 1);
}

const ROUTER: &str = r#"
listen = "127.0.0.1:8090"
listen_admin = "127.0.0.1:8190"
preferred = "b"
[[regions]]
name = "a"
endpoints = ["127.0.0.1:8000"]
admin_endpoints = ["127.0.0.1:8100"]
[[regions]]
name = "b"
endpoints = ["127.0.0.1:8010"]
admin_endpoints = []
[[regions]]
name = "c"
endpoints = ["127.0.0.1:8020"]
admin_endpoints = []
"#;

#[test]
fn the_preferred_region_comes_first_and_the_others_keep_their_order() {
    let config = RouterConfig::from_table(table(ROUTER)).unwrap();
    let names: Vec<&str> = config.regions.iter().map(|validator| validator.name.as_str()).collect();
    assert_eq!(names, ["b", "a", "c"]);
}

#[test]
fn fast_failover_is_off_by_default_where_the_router_is_told_to_wait_longer() {
    let ms = |settings: &str| {
        let mut file = table(ROUTER);
        file.extend(table(settings));
        let config = RouterConfig::from_table(file).ok()?;
        assert_eq!(RouterConfig::from_table(table(&config.to_display_text())).unwrap(), config);
        Some(config.leave_refused_after_ms())
    };
    assert_eq!(ms("leave_after_ms = 1000"), Some(100));
    assert_eq!(ms("leave_after_ms = 1001"), Some(0));
    assert_eq!(ms("leave_after_ms = 5000\nleave_refused_after_ms = 250"), Some(250));
    assert_eq!(ms("leave_refused_after_ms = 0"), Some(0));
    assert_eq!(ms("leave_refused_after_ms = 600001"), None);
}

#[test]
fn the_regional_listener_is_optional_and_needs_an_address_of_its_own() {
    let with = |address: &str| {
        RouterConfig::from_table(table(&format!("listen_regional = \"{address}\"{ROUTER}")))
    };
    assert_eq!(RouterConfig::from_table(table(ROUTER)).unwrap().listen_regional, None);
    let config = with("127.0.0.1:8091").unwrap();
    assert_eq!(config.listen_regional, "127.0.0.1:8091".parse().ok());
    assert_eq!(RouterConfig::from_table(table(&config.to_display_text())).unwrap(), config);
    for (address, setting) in [
        ("8091", "listen_regional"),
        ("127.0.0.1:8090", "listen_regional"),
        ("0.0.0.0:8091", "cluster_secret_file"),
    ] {
        let errors = with(address).unwrap_err().to_string();
        assert!(errors.contains(setting), "{errors}");
    }
}

#[test]
fn a_router_file_reports_every_mistake() {
    let text = ROUTER.replace("\"b\"\n[[", "\"d\"\n[[").replace("name = \"c\"", "name = \"a\"")
        + "\n[other]\nx = 1\n";
    let errors = RouterConfig::from_table(table(&text)).unwrap_err();
    let fields: Vec<&str> = errors.0.iter().map(|p| p.field.as_str()).collect();
    assert_eq!(fields, ["other", "regions", "preferred"], "{errors}");
}

#[tokio::test]
async fn a_hangup_renews_what_needs_no_restart() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    let keys = dir.path().join("keys.toml");
    let write_keys = |secret: &str| {
        let text =
            format!("[[credential]]\naccess_key_id = \"A\"\nsecret_access_key = \"{secret}\"\n");
        std::fs::write(&keys, text).unwrap();
    };
    let write = |more: &str| {
        let named = format!("credentials_file = {:?}\n", keys.to_str().unwrap());
        std::fs::write(&file, PLAIN.to_owned() + &named + more).unwrap();
    };
    write_keys("old");
    write("");
    let read = || NodeConfig::load(&file, &Overrides::default(), &FewKinds);
    let running = read().unwrap();
    let in_use = running.credentials.clone().unwrap();
    let (told, mut heard) = tokio::sync::mpsc::channel(4);
    let hangups = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup()).unwrap();
    let renewing = reload_on_sighup(hangups, read, |new| {
        let waiting = running.renew(new);
        told.try_send(waiting.clone()).unwrap();
        waiting
    });
    let hang_up = || {
        let own = rustix::process::getpid();
        rustix::process::kill_process(own, rustix::process::Signal::HUP).unwrap();
    };
    let asking = async {
        write_keys("new");
        write("log_level = \"warn\"\n");
        hang_up();
        assert_eq!(heard.recv().await.unwrap(), [""; 0]);
        assert_eq!(Some(in_use), read().unwrap().credentials);

        write("partitions = 8\ncluster_secret_file = \"/nowhere\"\n");
        assert!(read().is_err());
        hang_up();
        write("partitions = 8\n");
        write_keys("newer\"\npolicy_files = [\"policy.json\"]\n#");
        std::fs::write(dir.path().join("policy.json"), r#"{"Statement":{"Effect":"Deny"}}"#)
            .unwrap();
        let error = read().unwrap_err().to_string();
        assert!(
            error.contains("the policy policy.json: Statement 1: Action is missing"),
            "{error}"
        );
        hang_up();
        write_keys("new");
        write("partitions = 8\n");
        hang_up();
        assert_eq!(heard.recv().await.unwrap(), ["partitions"]);
    };
    tokio::select! {
        () = asking => {}
        never = renewing => never,
    }

    let open = node(PLAIN).unwrap();
    assert_eq!(open.renew(&running), ["credentials_file"], "signing begins with a restart");
    assert_eq!(running.renew(&open), ["credentials_file"]);
}

#[test]
fn the_reference_lists_every_setting() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/config.md");
    let made = reference();
    if std::env::var_os("MERIDIAN_REWRITE").is_some() {
        std::fs::create_dir_all(std::path::Path::new(file).parent().unwrap()).unwrap();
        std::fs::write(file, &made).unwrap();
    }
    let written = std::fs::read_to_string(file).unwrap();
    assert_eq!(written, made, "run this test with MERIDIAN_REWRITE=1");
}

fn reference() -> String {
    let node = markdown(NODE_FIELDS);
    let router = markdown(ROUTER_FIELDS);
    format!(
        "# Configuration\n\n\
         Each process reads one TOML file, in [UTF-8 or UTF-16](../operations/host.md#files-that-you-write).\n\
         `--set setting=value` overrides the environment variable `MERIDIAN_<SETTING>`, which overrides\n\
         the file. `tls.mode` means `mode` in the section `[tls]`, and its variable is `MERIDIAN_TLS_MODE`.\n\n\
         `--check-config` reports all errors, including unknown settings, and exits. `--print-config`\n\
         prints the effective settings. Secrets are read from files and printed as `<hidden>`.\n\n\
         SIGHUP reloads `log_level`, the access keys and policies of `credentials_file`, and the `[tls]`\n\
         certificates. Other changed settings are logged and take effect at the next restart. If the file\n\
         is invalid, nothing changes.\n\n\
         ## `meridian serve --config node.toml`\n\n\
         {node}\n\
         ### Object stores\n\n\
         The stores of `archive_url` and `[buckets]` take their options from the environment (`AWS_…`,\n\
         `GOOGLE_…`, `AZURE_…`), overridden by `archive_options` and `bucket_options`. The options are those\n\
         of the Rust crate `object_store`, in lower case with underscores:\n\n\
         - `s3`: [AmazonS3ConfigKey](https://docs.rs/object_store/latest/object_store/aws/enum.AmazonS3ConfigKey.html)\n\
         \x20 (`aws_region`, `aws_endpoint`, `aws_access_key_id`, `aws_secret_access_key`, `aws_allow_http`, …)\n\
         - `gs`: `GoogleConfigKey`\n\
         - `az` and `abfss`: `AzureConfigKey`\n\
         - all stores: `ClientConfigKey` (`timeout`, `proxy_url`, …)\n\n\
         To read an option from a file, append `_file` to its name, unless the store already has an option\n\
         of that name: `aws_secret_access_key_file = \"/etc/meridian/s3.secret\"`. The trailing newline is\n\
         removed, and a changed file takes effect within seconds. Without configured credentials, the node\n\
         uses the instance role or workload identity.\n\n\
         Uploads to S3 carry a SHA-256 checksum. `aws_checksum_algorithm = \"none\"` omits it. Uploads to Azure and \
         Google Cloud Storage carry `Content-MD5`.\n\n\
         ## `meridian router --config router.toml`\n\n\
         {router}\n\
         `regions` lists the client and admin addresses of each region's nodes. The router itself does not\n\
         belong to a region.\n"
    )
}
