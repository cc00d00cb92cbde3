//! Tests of `identities`.

use super::*;

fn holder(kind: Kind, name: &str) -> Holder {
    Holder { kind, name: name.to_owned() }
}

fn user(name: &str) -> Holder {
    holder(Kind::User, name)
}

fn add(holder: Holder) -> Change {
    Change::Add { holder, admin: BTreeSet::new() }
}

fn put(name: &str, holder: Option<Holder>) -> Change {
    Change::PutPolicy { name: name.to_owned(), document: "{}".to_owned(), holder }
}

fn key(owner: Holder, created_ms: u64, until_ms: Option<u64>) -> AccessKey {
    let secret = Sealed(vec![1, 2, 3]);
    AccessKey { owner, session: None, secret, is_on: true, created_ms, until_ms }
}

fn add_key(id: &str, key: AccessKey) -> Change {
    Change::AddKey { id: id.to_owned(), key }
}

/// The state of a cluster that has an identity key, after some changes.
fn after(changes: &[Change]) -> Identities {
    let mut state = Identities::default();
    let begin = Change::Begin { identity_key: Sealed(vec![7]) };
    for change in [begin].iter().chain(changes) {
        assert_eq!(state.apply(change), Ok(()), "{change:?}");
    }
    state
}

/// Checks that a change is refused and changes nothing; gives the text.
fn refusal(state: &mut Identities, change: &Change) -> String {
    let before = state.clone();
    let refused = state.apply(change).unwrap_err();
    assert_eq!(*state, before, "{change:?}");
    refused.to_string()
}

#[test]
fn nothing_is_kept_before_there_is_an_identity_key_and_it_is_made_once() {
    let mut state = Identities::default();
    assert!(refusal(&mut state, &add(user("alice"))).contains("no identity key"));
    let [old, new] = [7, 8].map(|byte| Sealed(vec![byte]));
    assert_eq!(state.apply(&Change::Begin { identity_key: old.clone() }), Ok(()));
    refusal(&mut state, &Change::Begin { identity_key: new.clone() });
    refusal(&mut state, &Change::Rewrap { from: new.clone(), to: old.clone() });
    assert_eq!(state.apply(&Change::Rewrap { from: old, to: new.clone() }), Ok(()));
    assert_eq!(state.identity_key(), Some(&new));
}

#[test]
fn a_user_has_what_its_groups_have() {
    let group = holder(Kind::Group, "readers");
    let alice = user("alice");
    let join = |is_member| {
        let user = "alice".to_owned();
        let group = "readers".to_owned();
        Change::Join { user, group, is_member }
    };
    let attach = |is_attached| {
        let policy = "reads".to_owned();
        Change::Attach { policy, holder: group.clone(), is_attached }
    };
    let read_only = BTreeSet::from([AdminPermission::Read]);
    let mut state = after(&[
        add(group.clone()),
        add(alice.clone()),
        put("reads", None),
        attach(true),
        put("own", Some(alice.clone())),
        join(true),
        Change::SetAdmin { holder: group.clone(), admin: read_only.clone() },
    ]);
    let held: Vec<&Grants> = state.grants(&alice).collect();
    assert!(held[0].inline.contains_key("own") && held[1].attached.contains("reads"));
    assert_eq!(held[1].admin, read_only);

    let text = refusal(&mut state, &Change::Remove { holder: group.clone() });
    assert_eq!(text, "group readers has the user alice; remove its users first");
    let remove = Change::RemovePolicy { name: "reads".to_owned(), holder: None };
    let text = refusal(&mut state, &remove);
    assert_eq!(text, "policy reads is attached to group readers; detach it first");
    for change in [join(false), attach(false), remove, Change::Remove { holder: group }] {
        assert_eq!(state.apply(&change), Ok(()), "{change:?}");
    }
    assert_eq!(state.grants(&alice).count(), 1);
}

#[test]
fn keys_go_with_their_owner_and_after_their_end() {
    let mut state = after(&[
        add(user("alice")),
        add(user("bob")),
        add(holder(Kind::Role, "batch")),
        add_key("A", key(user("alice"), 1, None)),
        add_key("B", key(user("bob"), 1, None)),
        add_key("T", key(holder(Kind::Role, "batch"), 1, Some(10))),
        Change::SwitchKey { id: "B".to_owned(), is_on: false },
    ]);
    let ids = |state: &Identities| state.keys().keys().cloned().collect::<Vec<_>>();
    assert!(!state.keys()["B"].is_on);
    refusal(&mut state, &add_key("A", key(user("bob"), 2, None)));
    assert!(refusal(&mut state, &add_key("C", key(user("eve"), 2, None))).contains("no user eve"));
    state.apply(&add_key("C", key(user("bob"), 9, None))).unwrap();
    assert_eq!(ids(&state), ["A", "B", "C", "T"]);
    state.apply(&add_key("D", key(user("bob"), 10, None))).unwrap();
    assert_eq!(ids(&state), ["A", "B", "C", "D"]);
    state.apply(&Change::Remove { holder: user("bob") }).unwrap();
    assert_eq!(ids(&state), ["A"]);
    refusal(&mut state, &Change::RemoveKey { id: "B".to_owned() });
}

#[test]
fn limits_hold() {
    let alice = || Some(user("alice"));
    let mut state = after(&[add(user("alice"))]);
    for n in 0..POLICIES_MAX {
        state.apply(&put(&n.to_string(), alice())).unwrap();
    }
    assert!(refusal(&mut state, &put("more", alice())).contains("at most 20 policies"));
    assert_eq!(state.apply(&put("0", alice())), Ok(()), "one is replaced");
    let document = "x".repeat(DOCUMENTS_BYTES_MAX);
    let large = Change::PutPolicy { name: "large".to_owned(), document, holder: None };
    assert!(refusal(&mut state, &large).contains("bytes of policies"));
    for n in 0..GROUPS_MAX + 1 {
        state.apply(&add(holder(Kind::Group, &n.to_string()))).unwrap();
        let user = "alice".to_owned();
        let group = n.to_string();
        let join = Change::Join { user, group, is_member: true };
        assert_eq!(state.apply(&join).is_ok(), n < GROUPS_MAX);
    }
}

#[test]
fn every_permission_implies_read() {
    let may = |permission: AdminPermission, permissions: &[AdminPermission]| {
        permission.is_granted_by(&permissions.iter().copied().collect::<BTreeSet<_>>())
    };
    assert!(may(AdminPermission::Read, &[AdminPermission::Identities]));
    assert!(!may(AdminPermission::Read, &[]));
    assert!(!may(AdminPermission::Operate, &[AdminPermission::Identities, AdminPermission::Read]));
    assert!(may(AdminPermission::Operate, &[AdminPermission::Operate]));
}

#[test]
fn what_is_sealed_is_not_printed() {
    let printed = format!("{:?}", add_key("A", key(user("alice"), 1, None)));
    assert!(printed.contains("<sealed>") && !printed.contains("[1, 2, 3]"), "{printed}");
}
