//! Tests of the nonces of signed calls.

use super::*;
use meridian_admin::client::{NONCE_HEADER, NONCE_REQUEST, NONCE_WAIVER};
use meridian_client::ADMIN_CALLS;
use std::sync::atomic::AtomicUsize;

#[tokio::test]
async fn a_signed_call_cannot_be_replayed() {
    let running = start(None).await;
    let other = start(None).await;
    let key = AccessKey { id: "look".to_owned(), secret: "hush".to_owned(), token: None };
    let signed = |nonce: Option<&str>| {
        let mut sent = vec![("host", "node")];
        sent.extend(nonce.map(|nonce| (NONCE_HEADER, nonce)));
        let mut headers = key.headers(ADMIN_CALLS, &sent, "GET", "/admin/status", &[]);
        headers.extend(sent.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
        headers
    };
    let send = async |to: &Running, headers: &[(String, String)]| {
        let request =
            headers.iter().fold(Request::get("/admin/status"), |request, (name, value)| {
                request.header(name, value)
            });
        let endpoint = Endpoint::new(to.server.local().to_string());
        endpoint.call(request.body(Full::new(Bytes::new())).unwrap(), TIME).await.unwrap()
    };
    let issued = send(&running, &signed(Some(NONCE_REQUEST))).await;
    assert_eq!(issued.status(), 428);
    let nonce = issued.headers()[NONCE_HEADER].to_str().unwrap();
    let call = signed(Some(nonce));
    let mut old = signed(None);
    for _ in 0..2 {
        assert_eq!(send(&running, &old).await.status(), 200, "earlier commands send no nonce");
    }
    let waived = signed(Some(NONCE_WAIVER));
    assert_eq!(send(&running, &waived).await.status(), 200);
    running.requires_nonces.store(true, Ordering::Relaxed);
    assert_eq!(send(&running, &waived).await.status(), 403);
    assert_eq!(send(&running, &old).await.status(), 403);
    old.push((NONCE_HEADER.to_owned(), nonce.to_owned()));
    assert_eq!(send(&running, &old).await.status(), 403, "the nonce is not signed");

    assert_eq!(send(&other, &call).await.status(), 403);
    assert_eq!(send(&running, &call).await.status(), 200);
    running.requires_nonces.store(false, Ordering::Relaxed);
    let replayed = send(&running, &call).await;
    assert!(replayed.status() == 403 && !replayed.headers().contains_key(NONCE_HEADER));
    running.client(None).with_access_key(key.clone()).get("/admin/status").await.unwrap();
}

/// A proxy that sends each request to the next node.
struct Balancer {
    nodes: [Endpoint; 2],
    requests: AtomicUsize,
}

impl HttpHandler for Balancer {
    async fn answer(
        &self,
        request: Request<Incoming>,
        _: Caller,
        _: &ConnectionAuth,
    ) -> HttpResponse {
        let node = &self.nodes[self.requests.fetch_add(1, Ordering::Relaxed) % 2];
        let request = request.map(|_| Full::new(Bytes::new()));
        node.call(request, TIME).await.unwrap().map(Full::new)
    }

    fn panic_response(&self) -> HttpResponse {
        error(StatusCode::BAD_GATEWAY, "the node did not respond")
    }
}

#[tokio::test]
async fn a_signed_call_passes_a_load_balancer_unless_nonces_are_required() {
    let running = [start(None).await, start(None).await];
    let nodes = running.each_ref().map(|it| Endpoint::new(it.server.local().to_string()));
    let balancer = Arc::new(Balancer { nodes, requests: AtomicUsize::new(0) });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy =
        HttpServer::start(listener, Switch::new(), ListenLimits::default(), balancer).unwrap();
    let key = AccessKey { id: "look".to_owned(), secret: "hush".to_owned(), token: None };
    let client = AdminClient::new(&proxy.local().to_string(), None, TIME).with_access_key(key);
    client.get("/admin/status").await.unwrap();

    for node in &running {
        node.requires_nonces.store(true, Ordering::Relaxed);
    }
    let refused = client.get("/admin/status").await;
    assert!(matches!(refused, Err(CallError::Refused { status: 403, .. })), "{refused:?}");
}
