//! Compares the frames of the peer protocol with `samples/frames.v1.txt`, which has one frame on
//! each line. Nodes of different releases exchange these bytes, so a recorded line never changes.

use bytes::Bytes;
use prost::Message as _;

use crate::Kind;
use crate::proto::greeting::Step;
use crate::proto::{
    Challenge, Frame, Greeting, Hello, Incarnation, Incarnations, Message, Part, PartStep, Proof,
    Refusal, Role, Welcome,
};

fn handshake_steps() -> Vec<Step> {
    let nonce = Bytes::from_static(b"speaks<=\0\0\0\x04twenty random bytes.");
    let region = "east".to_owned();
    let proof = Bytes::from_static(b"proof");
    vec![
        Step::Hello(Hello {
            protocol: 1,
            from: 2,
            to: 3,
            cluster: 77,
            region: region.clone(),
            nonce: nonce.clone(),
        }),
        Step::Challenge(Challenge {
            protocol: 1,
            node: 3,
            cluster: 77,
            region,
            nonce,
            proof: proof.clone(),
        }),
        Step::Proof(Proof { proof }),
        Step::Welcome(Welcome {}),
        Step::Refusal(Refusal { reason: "reason".to_owned(), same_id: None }),
    ]
}

/// The kinds, roles and transfer steps are enumerated, so a new one adds a frame that has no sample.
/// Each of their frames carries the name of the variant, which ties the name to its number.
fn frames() -> Vec<Frame> {
    let mut frames = vec![Frame::default(), Frame { closing: true, ..Frame::default() }];
    for step in handshake_steps() {
        frames.push(Frame { greeting: Some(Greeting { step: Some(step) }), ..Frame::default() });
    }
    let mut push_message = |kind, role: Role, name: &'static str| {
        let message = Message { id: 9, kind, role: role.into(), payload: Bytes::from(name) };
        frames.push(Frame { messages: vec![message], ..Frame::default() });
    };
    for kind in Kind::ALL {
        push_message(kind.to_wire(), Role::Request, kind.name());
    }
    for role in (0..256).filter_map(|number| Role::try_from(number).ok()) {
        push_message(0, role, role.as_str_name());
    }
    for step in (0..256).filter_map(|number| PartStep::try_from(number).ok()) {
        let part = Part { step: step.into(), kind: 1, payload: Bytes::from(step.as_str_name()) };
        frames.push(Frame { part: Some(part), ..Frame::default() });
    }
    let latest = vec![Incarnation { node: 65, number: 66 }];
    let incarnations = Some(Incarnations { cluster: 77, own: 1, latest });
    frames.push(Frame { incarnations, ..Frame::default() });
    let step = Some(Step::Refusal(Refusal { reason: "reason".to_owned(), same_id: Some(true) }));
    frames.push(Frame { greeting: Some(Greeting { step }), ..Frame::default() });
    frames.push(Frame { dormant: true, ..Frame::default() });
    frames
}

#[test]
fn frames_match_their_samples() {
    let mut lines = String::new();
    for frame in frames() {
        let bytes = frame.encode_to_vec();
        lines += &format!("{}\n", bytes.escape_ascii());
        assert_eq!(Frame::decode(bytes.as_slice()).unwrap(), frame);
    }
    let recorded = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/samples/frames.v1.txt"));
    assert!(recorded == lines, "frames.v1.txt differs; the messages are now:\n{lines}");
}

#[test]
fn every_handshake_step_has_a_sample() {
    // An empty message in each field that a one-byte key can name.
    let keys = (1..16u8).map(|field| [(field << 3) | 2, 0]);
    let known = keys.filter_map(|bytes| Greeting::decode(&bytes[..]).ok()?.step);
    let known: Vec<_> = known.map(|step| std::mem::discriminant(&step)).collect();
    assert_eq!(handshake_steps().iter().map(std::mem::discriminant).collect::<Vec<_>>(), known);
}
