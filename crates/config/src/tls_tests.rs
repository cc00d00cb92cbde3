//! Tests of the section `[tls]`.

use super::tests::{FewKinds, PLAIN, node, table};
use super::*;
use meridian_client::tls::{Authority, Holder, Part, Role, TlsMode};
use std::path::Path;
use tempfile::TempDir;

/// A folder with an authority, nodes 1 and 2, and a router.
fn certificates() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let cluster = "prod".parse().unwrap();
    let (authority, issued) = Authority::create(&cluster, 30).unwrap();
    let write = |name: &str, text: String| std::fs::write(folder.path().join(name), text).unwrap();
    write("ca.crt", issued.certificate);
    for (name, part) in
        [("1", Part::Node(1)), ("2", Part::Node(2)), ("router", Part::Role(Role::Router))]
    {
        let holder = Holder { cluster: cluster.clone(), part };
        let issued = authority.issue(&holder, &["127.0.0.1".to_owned()], 30).unwrap();
        write(&format!("{name}.crt"), issued.certificate);
        write(&format!("{name}.key"), issued.key);
    }
    folder
}

fn section(folder: &Path, name: &str, more: &str) -> String {
    let folder = folder.display();
    format!(
        "\n[tls]\ncertificate_file = \"{folder}/{name}.crt\"\nkey_file = \"{folder}/{name}.key\"\n\
         authority_file = \"{folder}/ca.crt\"\n{more}\n"
    )
}

#[test]
fn a_node_and_a_router_say_what_is_encrypted() {
    let folder = certificates();
    let of_node = PLAIN.to_owned()
        + &section(folder.path(), "1", "mode = \"required\"\nclients = \"optional\"");
    let config = node(&of_node).unwrap();
    let tls = &config.tls;
    assert_eq!(
        [tls.clients, tls.admin, tls.nodes],
        [TlsMode::Optional, TlsMode::Required, TlsMode::Required]
    );
    assert!(!tls.for_clients().unwrap().is_required && tls.for_admin().unwrap().is_required);
    assert_eq!(
        NodeConfig::from_table(table(&config.to_display_text()), &FewKinds).unwrap(),
        config
    );

    let of_router =
        "listen = \"127.0.0.1:1\"\nlisten_admin = \"127.0.0.1:2\"\n[[regions]]\nname = \"a\"\n\
                     endpoints = [\"127.0.0.1:3\"]\nadmin_endpoints = []\n"
            .to_owned()
            + &section(folder.path(), "router", "nodes = \"required\"");
    let config = RouterConfig::from_table(table(&of_router)).unwrap();
    assert!(config.tls.for_clients().is_none() && config.tls.for_nodes().unwrap().is_required);
    assert_eq!(RouterConfig::from_table(table(&config.to_display_text())).unwrap(), config);
}

#[test]
fn mistakes_in_the_section_are_named() {
    let folder = certificates();
    let errors = |name: &str, more: &str| {
        let text = PLAIN.to_owned() + &section(folder.path(), name, more);
        node(&text).unwrap_err()
    };
    let text = errors("2", "mode = \"optional\"");
    assert!(
        text.contains("tls.certificate_file: ") && text.contains("2.crt is for node 2"),
        "{text}"
    );
    let text = errors("router", "peers = \"required\"");
    assert!(text.contains("is for the role router of cluster prod, but `node_id` is 1"), "{text}");
    let text = errors("1", "mode = \"on\"\nnodes = \"off\"\nclient = \"off\"");
    assert!(text.contains("3 mistakes") && text.contains("tls.mode: must be `\"off\"`"), "{text}");
    assert!(text.contains("tls.client: no such setting; did you mean `tls.clients`?"), "{text}");
    let text = errors("none", "clients = \"optional\"");
    assert!(text.contains("none.crt cannot be read"), "{text}");
    let text = node(&(PLAIN.to_owned() + "[tls]\nmode = \"required\"\n")).unwrap_err();
    assert!(text.contains("tls.certificate_file: is required"), "{text}");
    assert!(text.contains("tls.key_file: is required"), "{text}");
    // Whoever turns it off because a certificate is damaged can start.
    let off = PLAIN.to_owned() + &section(folder.path(), "none", "mode = \"off\"");
    assert_eq!(node(&off).unwrap().tls.tls, None);
}

#[test]
fn the_section_can_be_overridden() {
    let folder = certificates();
    let variable = ("MERIDIAN_TLS_MODE".to_owned(), "optional".to_owned());
    let mut overrides = Overrides::from_environment([variable].into_iter(), NODE_FIELDS);
    assert!(overrides.add("tls.peers=off"));
    let mut written = table(&(PLAIN.to_owned() + &section(folder.path(), "1", "")));
    overrides.apply(&mut written);
    let tls = NodeConfig::from_table(written, &FewKinds).unwrap().tls;
    assert_eq!([tls.clients, tls.nodes], [TlsMode::Optional, TlsMode::Off]);
}

#[test]
fn new_certificates_need_no_restart_and_a_new_mode_does() {
    let folder = certificates();
    let with = |more: &str| node(&(PLAIN.to_owned() + &section(folder.path(), "1", more))).unwrap();
    let running = with("mode = \"optional\"");
    let in_use = running.tls.tls.clone().unwrap();
    let renewed = certificates();
    for name in ["1.crt", "1.key", "ca.crt"] {
        std::fs::copy(renewed.path().join(name), folder.path().join(name)).unwrap();
    }
    let new = with("mode = \"optional\"");
    assert_ne!(running, new);
    assert_eq!(running.renew(&new), [""; 0]);
    assert_eq!(Some(in_use), new.tls.tls);
    assert_eq!(running.renew(&with("mode = \"required\"")), ["tls"]);
    assert_eq!(running.renew(&node(PLAIN).unwrap()), ["tls"]);
}
