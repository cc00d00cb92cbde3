//! The handshake that opens every connection: it identifies both nodes and proves knowledge of the
//! cluster secret.
//!
//! # Invariants
//!
//! - The secret is never sent. A proof covers both nonces and the whole transcript, so it cannot be
//!   replayed on another connection, in the other direction or under another name.
//! - Both sides prove that they know the secret. Without a secret, only loopback peers are
//!   accepted.
//! - A peer that claims this node's id, or belongs to another cluster, is refused.
//! - Incarnations and start marks are exchanged and checked only after the peer has proved the secret.
//!
//! It authenticates peers but does not encrypt their traffic. If TLS is used, the certificate must
//! belong to the node that performs the handshake.
//!
//! Tested by `tests/handshake.rs`.

use std::net::IpAddr;

use bytes::{BufMut, Bytes};
use meridian_base::NodeId;
use thiserror::Error;
use tokio::sync::mpsc;

use crate::config::NodeInfo;
use crate::connection::encryption::{PeerCertificate, check};
use crate::connection::frame_reader::Inbound;
use crate::incarnations::IncarnationCheck;
use crate::injection::faults::{Party, Path};
use crate::proto::greeting::Step;
use crate::proto::{Challenge, Frame, Greeting, Hello, Proof, Refusal, Welcome};
use crate::protocol::{NONCE_BYTES, Protocols};
use crate::{PeerConfig, Secret, secret};

const DIALLER: &[u8] = b"meridian peer dialler";
const ACCEPTOR: &[u8] = b"meridian peer acceptor";

/// The authenticated node at the other end of a connection.
pub(crate) struct Peer {
    /// 0 if the peer does not know its id yet.
    pub(crate) node: NodeId,
    pub(crate) region: String,
    /// The negotiated version of the peer protocol.
    pub(crate) protocol: u32,
    pub(crate) incarnation_check: IncarnationCheck,
}

/// Why a handshake failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum HandshakeError {
    /// One side refused the other, for this reason.
    #[error("{0}")]
    Refused(String),
    /// The peer refused this node because both have the same id.
    #[error("{0}")]
    SameId(String),
    /// The connection ended, or the peer violated the protocol.
    #[error("the connection ended during the handshake: {0}")]
    Broken(String),
}

impl From<String> for Refusal {
    fn from(reason: String) -> Self {
        Refusal { reason, same_id: Some(false) }
    }
}

/// Performs the dialling side of the handshake.
pub(crate) async fn introduce(
    config: &PeerConfig,
    to: NodeId,
    certificate: &PeerCertificate,
    path: &Path,
    sender: &mpsc::Sender<Frame>,
    inbound: &mut Inbound,
) -> Result<Peer, HandshakeError> {
    let info = config.identity.info();
    let hello = hello(&info, to);
    send(sender, Step::Hello(hello.clone())).await?;
    let challenge = match receive(inbound).await? {
        Step::Challenge(challenge) => challenge,
        step => return Err(unexpected_step_error(step)),
    };
    path.identify(Party::Peer(NodeId(challenge.node), challenge.region.clone()));
    let protocol = check_challenge(config, &info, &hello, &challenge)
        .and_then(|agreed| check(config, certificate, NodeId(challenge.node)).map(|()| agreed));
    let protocol = match protocol {
        Ok(protocol) => protocol,
        Err(reason) => {
            // The acceptor logs the reason, which helps an operator of the other node.
            let _ = send(sender, Step::Refusal(reason.clone().into())).await;
            return Err(HandshakeError::Refused(reason));
        }
    };
    // While the secret is being rotated, use the one that the acceptor has proved.
    let accepted = transcript(ACCEPTOR, &hello, &challenge);
    let secret = config.secret.as_ref();
    let secret = secret.and_then(|known| secret::verify_proof(known, &accepted, &challenge.proof));
    let proof = prove(secret, DIALLER, &hello, &challenge);
    let identity = &config.identity;
    let mut incarnation_check =
        IncarnationCheck::new(identity, challenge.node, challenge.cluster, &hello, &challenge);
    send_with(sender, Step::Proof(Proof { proof }), incarnation_check.handshake_announcement())
        .await?;
    let (step, mut announced) = receive_with(inbound).await?;
    // A refusal carries the incarnations too, so that a superseded process learns that it was replaced.
    let checked = incarnation_check.check(&mut announced);
    match step {
        Step::Welcome(Welcome {}) => {
            checked.map_err(HandshakeError::Refused)?;
            Ok(Peer {
                node: NodeId(challenge.node),
                region: challenge.region,
                protocol,
                incarnation_check,
            })
        }
        step => Err(unexpected_step_error(step)),
    }
}

/// Performs the accepting side of the handshake.
pub(crate) async fn admit(
    config: &PeerConfig,
    remote: IpAddr,
    certificate: &PeerCertificate,
    path: &Path,
    sender: &mpsc::Sender<Frame>,
    inbound: &mut Inbound,
) -> Result<Peer, HandshakeError> {
    let hello = match receive(inbound).await? {
        Step::Hello(hello) => hello,
        step => return Err(unexpected_step_error(step)),
    };
    // Identify the peer before responding, so that an injected network fault also blocks the
    // response.
    path.identify(Party::Peer(NodeId(hello.from), hello.region.clone()));
    let info = config.identity.info();
    let protocol = check_hello(config, &info, remote, &hello).and_then(|agreed| {
        check(config, certificate, NodeId(hello.from)).map(|()| agreed).map_err(Refusal::from)
    });
    let protocol = match protocol {
        Ok(protocol) => protocol,
        Err(refusal) => return refuse(sender, refusal).await,
    };
    let challenge = challenge(config, info, &hello);
    send(sender, Step::Challenge(challenge.clone())).await?;
    let (proof, mut announced) = match receive_with(inbound).await? {
        (Step::Proof(proof), announced) => (proof.proof, announced),
        (step, _) => return Err(unexpected_step_error(step)),
    };
    if let Some(secret) = &config.secret
        && secret::verify_proof(secret, &transcript(DIALLER, &hello, &challenge), &proof).is_none()
    {
        return refuse(sender, "the cluster secret is wrong or missing".to_owned().into()).await;
    }
    let mut incarnation_check =
        IncarnationCheck::new(&config.identity, hello.from, hello.cluster, &hello, &challenge);
    let checked = incarnation_check.check(&mut announced);
    let step = match checked.clone() {
        Ok(()) => Step::Welcome(Welcome {}),
        Err(reason) => Step::Refusal(reason.into()),
    };
    send_with(sender, step, incarnation_check.handshake_announcement()).await?;
    checked.map_err(HandshakeError::Refused)?;
    Ok(Peer { node: NodeId(hello.from), region: hello.region, protocol, incarnation_check })
}

fn hello(info: &NodeInfo, to: NodeId) -> Hello {
    Hello {
        protocol: info.protocols.oldest,
        from: info.node.0,
        to: to.0,
        cluster: info.cluster.map_or(0, |cluster| cluster.0),
        region: info.region.clone(),
        nonce: info.protocols.nonce(),
    }
}

fn challenge(config: &PeerConfig, info: NodeInfo, hello: &Hello) -> Challenge {
    let mut challenge = Challenge {
        protocol: info.protocols.oldest,
        node: info.node.0,
        cluster: info.cluster.map_or(0, |cluster| cluster.0),
        region: info.region,
        nonce: info.protocols.nonce(),
        proof: Bytes::new(),
    };
    let secret = config.secret.as_ref().map(Secret::reveal);
    challenge.proof = prove(secret, ACCEPTOR, hello, &challenge);
    challenge
}

/// Returns the negotiated protocol version, or the reason to refuse.
fn check_hello(
    config: &PeerConfig,
    info: &NodeInfo,
    remote: IpAddr,
    hello: &Hello,
) -> Result<u32, Refusal> {
    let theirs = Protocols::advertised(hello.protocol, &hello.nonce);
    let protocol = negotiate(info, NodeId(hello.from), theirs)?;
    check_cluster(info, hello.cluster)?;
    if hello.nonce.len() != NONCE_BYTES {
        return Err(format!("a nonce has {NONCE_BYTES} bytes, not {}", hello.nonce.len()).into());
    }
    if hello.to != 0 && info.node != NodeId(0) && hello.to != info.node.0 {
        return Err(
            format!("node {} responds at this address, not node {}", info.node, hello.to).into()
        );
    }
    if hello.from != 0 && hello.from == info.node.0 {
        let reason = format!("node {} is this node; another one uses its id", info.node);
        return Err(Refusal { reason, same_id: Some(true) });
    }
    if config.secret.is_none() && !is_loopback(remote) {
        let reason = "this node has no cluster secret, so it accepts only loopback peers";
        return Err(reason.to_owned().into());
    }
    Ok(protocol)
}

/// Returns the negotiated protocol version, or the reason to refuse.
fn check_challenge(
    config: &PeerConfig,
    info: &NodeInfo,
    hello: &Hello,
    challenge: &Challenge,
) -> Result<u32, String> {
    let theirs = Protocols::advertised(challenge.protocol, &challenge.nonce);
    let protocol = negotiate(info, NodeId(challenge.node), theirs)?;
    check_cluster(info, challenge.cluster)?;
    if let Some(secret) = &config.secret {
        if challenge.proof.is_empty() {
            return Err("the peer has no cluster secret, and this node has one".to_owned());
        }
        let signed = transcript(ACCEPTOR, hello, challenge);
        if secret::verify_proof(secret, &signed, &challenge.proof).is_none() {
            return Err("the cluster secret is wrong: the peer has another one".to_owned());
        }
    }
    if hello.to != 0 && challenge.node != 0 && challenge.node != hello.to {
        return Err(format!(
            "node {} responds at this address, not node {}",
            challenge.node, hello.to
        ));
    }
    Ok(protocol)
}

/// Negotiates the protocol version. Both sides read the error, so it refers to each node by its id.
/// [`crate::legacy::is_outdated`] depends on its wording.
fn negotiate(info: &NodeInfo, peer: NodeId, theirs: Protocols) -> Result<u32, String> {
    let ours = info.protocols;
    ours.negotiate(theirs).ok_or_else(|| {
        let (old, newest, new, oldest) = if theirs.newest < ours.oldest {
            (peer, theirs.newest, info.node, ours.oldest)
        } else {
            (info.node, ours.newest, peer, theirs.oldest)
        };
        let old = name(old);
        let new = name(new);
        format!(
            "{old} has to be upgraded: it speaks the peer protocol up to version {newest}, and \
             {new} speaks it from version {oldest} on"
        )
    })
}

fn name(node: NodeId) -> String {
    if node == NodeId(0) { "the node without an id".to_owned() } else { format!("node {node}") }
}

fn check_cluster(info: &NodeInfo, theirs: u64) -> Result<(), String> {
    match info.cluster {
        Some(ours) if theirs != 0 && theirs != ours.0 => {
            Err(format!("this node belongs to cluster {ours}, the peer to {theirs:016x}"))
        }
        Some(_) | None => Ok(()),
    }
}

/// Whether an address is a loopback address, including an IPv4-mapped one.
pub(crate) fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

fn prove(secret: Option<&str>, label: &[u8], hello: &Hello, challenge: &Challenge) -> Bytes {
    secret.map_or_else(Bytes::new, |secret| {
        Bytes::from(secret::prove(secret, &transcript(label, hello, challenge)))
    })
}

/// Everything that a proof covers; fields of variable length carry their length.
fn transcript(label: &[u8], hello: &Hello, challenge: &Challenge) -> Vec<u8> {
    let mut out = Vec::with_capacity(256);
    put_field(&mut out, label);
    out.put_u32(hello.protocol);
    out.put_u64(hello.from);
    out.put_u64(hello.to);
    out.put_u64(hello.cluster);
    put_field(&mut out, hello.region.as_bytes());
    put_field(&mut out, &hello.nonce);
    out.put_u32(challenge.protocol);
    out.put_u64(challenge.node);
    out.put_u64(challenge.cluster);
    put_field(&mut out, challenge.region.as_bytes());
    put_field(&mut out, &challenge.nonce);
    out
}

fn put_field(out: &mut Vec<u8>, field: &[u8]) {
    out.put_u64(field.len() as u64);
    out.put_slice(field);
}

async fn send(sender: &mpsc::Sender<Frame>, step: Step) -> Result<(), HandshakeError> {
    send_with(sender, step, Frame::default()).await
}

async fn send_with(
    sender: &mpsc::Sender<Frame>,
    step: Step,
    announced: Frame,
) -> Result<(), HandshakeError> {
    let greeting = Some(Greeting { step: Some(step) });
    let frame = Frame { greeting, ..announced };
    sender
        .send(frame)
        .await
        .map_err(|_| HandshakeError::Broken("the outgoing stream is closed".to_owned()))
}

async fn refuse<T>(sender: &mpsc::Sender<Frame>, refusal: Refusal) -> Result<T, HandshakeError> {
    send(sender, Step::Refusal(refusal.clone())).await?;
    Err(HandshakeError::Refused(refusal.reason))
}

async fn receive(inbound: &mut Inbound) -> Result<Step, HandshakeError> {
    Ok(receive_with(inbound).await?.0)
}

async fn receive_with(inbound: &mut Inbound) -> Result<(Step, Frame), HandshakeError> {
    let mut frame = inbound.next().await.map_err(HandshakeError::Broken)?;
    match frame.greeting.take().and_then(|greeting| greeting.step) {
        Some(step) => Ok((step, frame)),
        None => Err(HandshakeError::Broken("the peer did not send its handshake".to_owned())),
    }
}

fn unexpected_step_error(step: Step) -> HandshakeError {
    match step {
        Step::Refusal(refusal) => {
            let reason = format!("the peer refused the connection: {}", refusal.reason);
            if refusal.same_id == Some(true) {
                HandshakeError::SameId(reason)
            } else {
                HandshakeError::Refused(reason)
            }
        }
        Step::Hello(_) | Step::Challenge(_) | Step::Proof(_) | Step::Welcome(_) => {
            HandshakeError::Broken("a handshake step arrived out of order".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: &str = "0123456789abcdef";

    fn nonce() -> Bytes {
        Protocols::SUPPORTED.nonce()
    }

    /// A node with a secret that speaks these versions.
    fn speaking(node: u64, oldest: u32, newest: u32) -> PeerConfig {
        let identity = crate::Identity::new(NodeId(node), "a");
        identity.set_protocols(oldest, newest);
        PeerConfig { secret: Some(Secret::new(RIGHT)), ..PeerConfig::new(identity) }
    }

    /// What node 2 makes of a Hello, and node 1 of its Challenge; a man in the middle may change it.
    fn exchange(
        one: &PeerConfig,
        two: &PeerConfig,
        change: impl Fn(&mut Hello),
    ) -> (Result<u32, Refusal>, Result<u32, String>) {
        let dialler = one.identity.info();
        let acceptor = two.identity.info();
        let signed = hello(&dialler, NodeId(2));
        let mut activity = signed.clone();
        change(&mut activity);
        let admitted = check_hello(two, &acceptor, "127.0.0.1".parse().unwrap(), &activity);
        let answer = challenge(two, acceptor, &activity);
        (admitted, check_challenge(one, &dialler, &signed, &answer))
    }

    #[test]
    fn nobody_in_the_middle_talks_two_nodes_down() {
        let one = speaking(1, 7, 9);
        let two = speaking(2, 7, 8);
        assert_eq!(exchange(&one, &two, |_| {}), (Ok(8), Ok(8)));
        let (admitted, introduced) = exchange(&one, &two, |hello| {
            hello.nonce = Bytes::from_static(&[7; NONCE_BYTES]);
        });
        assert_eq!(admitted, Ok(7), "it looks like a node that supports only its oldest version");
        let reason = introduced.unwrap_err();
        assert!(reason.contains("the cluster secret is wrong"), "{reason}");
    }

    /// Release 0.6.0 advertises the versions 1 to 7.
    #[test]
    fn the_previous_release_is_accepted_until_level_6_is_required() {
        let Protocols { oldest, newest } = Protocols::SUPPORTED;
        let current = speaking(1, oldest, newest);
        assert_eq!(exchange(&current, &speaking(2, oldest, newest), |_| {}), (Ok(8), Ok(8)));
        assert_eq!(exchange(&current, &speaking(2, 1, 7), |_| {}), (Ok(7), Ok(7)));
        let acceptor = speaking(2, oldest, newest);
        assert_eq!(exchange(&speaking(1, 1, 7), &acceptor, |_| {}), (Ok(7), Ok(7)));

        let is_refused = |peer: PeerConfig| {
            let (admitted, introduced) = exchange(&current, &peer, |_| {});
            admitted.is_err() && introduced.unwrap_err().contains("node 2 has to be upgraded")
        };
        assert!(is_refused(speaking(2, 1, 6)));
        current.identity.require_protocol(crate::PROTOCOL_OF_LEVEL_6);
        assert!(is_refused(speaking(2, 1, 7)));
    }

    #[test]
    fn a_proof_covers_the_direction_and_the_whole_handshake() {
        let hello = Hello { protocol: 7, from: 1, to: 2, nonce: nonce(), ..Hello::default() };
        let challenge = Challenge { protocol: 7, node: 2, nonce: nonce(), ..Challenge::default() };
        let base = transcript(DIALLER, &hello, &challenge);
        let others = [
            transcript(ACCEPTOR, &hello, &challenge),
            transcript(DIALLER, &Hello { from: 3, ..hello.clone() }, &challenge),
            transcript(DIALLER, &Hello { to: 3, ..hello.clone() }, &challenge),
            transcript(DIALLER, &Hello { cluster: 3, ..hello.clone() }, &challenge),
            transcript(DIALLER, &Hello { nonce: nonce(), ..hello.clone() }, &challenge),
            transcript(DIALLER, &Hello { region: "b".to_owned(), ..hello.clone() }, &challenge),
            transcript(DIALLER, &hello, &Challenge { node: 3, ..challenge.clone() }),
            transcript(DIALLER, &hello, &Challenge { cluster: 3, ..challenge.clone() }),
            transcript(DIALLER, &hello, &Challenge { nonce: nonce(), ..challenge.clone() }),
            transcript(DIALLER, &hello, &Challenge { region: "b".to_owned(), ..challenge.clone() }),
        ];
        assert!(others.iter().all(|other| *other != base));
        assert_eq!(base, transcript(DIALLER, &hello, &challenge));
    }

    #[test]
    fn loopback_is_loopback_in_ipv6_clothes_too() {
        for (address, loopback) in [
            ("127.0.0.1", true),
            ("127.8.9.1", true),
            ("::1", true),
            ("::ffff:127.0.0.1", true),
            ("10.0.0.1", false),
            ("::ffff:10.0.0.1", false),
            ("fe80::1", false),
        ] {
            assert_eq!(is_loopback(address.parse().unwrap()), loopback, "{address}");
        }
    }

    #[test]
    fn without_a_secret_a_peer_from_elsewhere_is_refused() {
        let config = PeerConfig::new(crate::Identity::new(NodeId(2), "a"));
        let info = config.identity.info();
        let hello = Hello { protocol: 7, from: 1, nonce: nonce(), ..Hello::default() };
        let check = |config: &PeerConfig, remote: &str, hello: &Hello| {
            check_hello(config, &info, remote.parse().unwrap(), hello)
                .err()
                .unwrap_or_default()
                .reason
        };
        assert_eq!(check(&config, "127.0.0.1", &hello), "");
        let reason = check(&config, "10.0.0.1", &hello);
        assert!(reason.contains("accepts only loopback"), "{reason}");
        let secret = Some(Secret::new("0123456789abcdef"));
        let with_secret = PeerConfig { secret, ..config.clone() };
        assert_eq!(check(&with_secret, "10.0.0.1", &hello), "");
        let reason = check(&config, "127.0.0.1", &Hello { nonce: Bytes::new(), ..hello });
        assert!(reason.contains("a nonce has 32 bytes"), "{reason}");
    }
}
