//! A router that clients and nodes know by its certificate.

use super::*;
use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use meridian_client::http::Endpoint;
use meridian_client::tls::{Authority, Holder, Part, Role, Tls, TlsFiles, TlsMode, Trust};
use meridian_config::{RouterRegion, TlsConfig};
use meridian_server::listener::{Caller, ConnectionAuth, HttpHandler, HttpResponse};
use meridian_server::origin::Origin;
use meridian_server::responses::text;
use tempfile::TempDir;

const TIME: Duration = Duration::from_secs(30);

/// A node that answers with where it believes that a request comes from.
struct Mirror;

impl HttpHandler for Mirror {
    async fn answer(
        &self,
        mut request: Request<Incoming>,
        caller: Caller,
        _: &ConnectionAuth,
    ) -> HttpResponse {
        let Origin { address, is_encrypted } = Origin::resolve(&mut request, caller);
        let host = request.headers().get(header::HOST).unwrap().to_str().unwrap();
        let by = if caller.is_encrypted { "TLS" } else { "plain" };
        text(StatusCode::OK, format!("{address} {is_encrypted} {host} by {by}"))
    }

    fn panic_response(&self) -> HttpResponse {
        text(StatusCode::INTERNAL_SERVER_ERROR, "panicked")
    }
}

struct World {
    folder: TempDir,
    _node: HttpServer,
    router: Router,
}

impl World {
    async fn start(of_node: TlsMode, of_router: TlsMode) -> World {
        let folder = tempfile::tempdir().unwrap();
        let (authority, issued) = Authority::create(&"prod".parse().unwrap(), 30).unwrap();
        std::fs::write(folder.path().join("ca.crt"), issued.certificate).unwrap();
        let certificate = |part: Part| certificate(&folder, &authority, part);
        let tls = TlsConfig::everywhere(of_node, certificate(Part::Node(1)));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let switch = Switch::new();
        let limits = ListenLimits::default();
        let node =
            HttpServer::start_with(listener, tls.for_clients(), switch, limits, Arc::new(Mirror));
        let node = node.unwrap();
        let text = "listen = \"127.0.0.1:0\"\nlisten_admin = \"127.0.0.1:0\"\nprobe_interval_ms = 20\n\
                    [[regions]]\nname = \"a\"\nendpoints = [\"127.0.0.1:1\"]\nadmin_endpoints = []\n";
        let mut config = RouterConfig::from_table(toml::from_str(text).unwrap()).unwrap();
        config.regions = vec![RouterRegion {
            name: "a".to_owned(),
            endpoints: vec![node.local().into()],
            admin_endpoints: vec![node.local().into()],
        }];
        let everywhere = TlsConfig::everywhere(of_router, certificate(Part::Role(Role::Router)));
        config.tls = TlsConfig { clients: TlsMode::Optional, ..everywhere };
        let router = Router::start(config).await.unwrap();
        World { folder, _node: node, router }
    }

    /// What the node says of a request that claims to come from elsewhere.
    async fn ask(&self, scheme: &str) -> String {
        tokio::time::timeout(TIME, self.router.ready()).await.expect("no node answers");
        let trust = Trust::read(Some(&self.folder.path().join("ca.crt")), None).unwrap();
        let endpoint = Endpoint::new(format!("{scheme}{}", self.router.local())).with_trust(trust);
        let mut request = Request::post("/").header("host", "as.signed:1234");
        for (name, value) in
            [("x-meridian-client-address", "192.0.2.1"), ("x-meridian-client-tls", "true")]
        {
            request = request.header(name, value);
        }
        let request = request.body(Full::new(Bytes::new())).unwrap();
        let answer = endpoint.call(request, TIME).await.unwrap();
        String::from_utf8(answer.body().to_vec()).unwrap()
    }
}

fn certificate(folder: &TempDir, authority: &Authority, part: Part) -> Tls {
    let holder = Holder { cluster: authority.cluster().clone(), part };
    let issued = authority.issue(&holder, &["127.0.0.1".to_owned()], 30).unwrap();
    let [certificate, key] =
        ["crt", "key"].map(|end| folder.path().join(format!("{part:?}.{end}")));
    std::fs::write(&certificate, issued.certificate).unwrap();
    std::fs::write(&key, issued.key).unwrap();
    Tls::read(TlsFiles { certificate, key, authority: Some(folder.path().join("ca.crt")) }).unwrap()
}

#[tokio::test]
async fn nodes_learn_where_a_request_comes_from() {
    for of_node in [TlsMode::Optional, TlsMode::Required] {
        let world = World::start(of_node, TlsMode::Required).await;
        assert_eq!(world.ask("").await, "127.0.0.1 false as.signed:1234 by TLS");
        assert_eq!(world.ask("https://").await, "127.0.0.1 true as.signed:1234 by TLS");
    }
}

#[tokio::test]
async fn a_node_without_tls_is_reached_where_it_is_optional() {
    let world = World::start(TlsMode::Off, TlsMode::Optional).await;
    // The node does not know who asks, and believes nothing.
    assert_eq!(world.ask("https://").await, "127.0.0.1 false as.signed:1234 by plain");
    let world = World::start(TlsMode::Off, TlsMode::Required).await;
    let pause = Duration::from_millis(300);
    assert!(tokio::time::timeout(pause, world.router.ready()).await.is_err(), "it is not required");
}
