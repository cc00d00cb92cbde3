//! Slow and lagging replicas cause no messages that would slow their nodes further.

use super::*;
use crate::network::Deferral;
use futures_util::future::join_all;

async fn write_to_all(cluster: &Cluster) {
    let groups = cluster.groups(1);
    groups.iter().for_each(|group| group.defer_commit_notices(Deferral::Heartbeat));
    let writes = groups.iter().map(|group| group.propose(Bytes::from_static(b"write")));
    assert!(join_all(writes).await.iter().all(Result::is_ok));
}

#[test]
fn a_slow_write_costs_no_more_messages_than_a_fast_one() {
    simulate(3, |cluster| async move {
        cluster.world().append_delay = Duration::from_millis(450);
        let writes = async {
            for _ in 0..5 {
                write_to_all(&cluster).await;
            }
        };
        assert_eq!(cluster.traffic(writes).await.0, 5 * 2 * GROUPS as usize);
        cluster.assert_first_leaders();
    });
}

#[test]
fn groups_that_have_a_quorum_take_turns_to_reach_a_member_that_declines() {
    simulate(3, |cluster| async move {
        rt::set_knobs(rt::Knobs { batch_size_max: Some(1), ..rt::Knobs::default() });
        let port = Arc::new(Port(NODES[2], cluster.clone()));
        let without_groups =
            Heartbeats::new(port, Timing::REGIONAL, Arc::default(), Box::new(|| true));
        cluster.world().heartbeats.insert(NODES[2], without_groups);
        pass(300).await;
        let votes = cluster.world().votes;
        // Each of 20 rounds has the heartbeat of one group, which reaches each often enough to prevent a campaign.
        assert_eq!(cluster.traffic(pass(3000)).await.0, 2 * 20);
        assert_eq!(cluster.world().votes, votes);
        rt::set_knobs(rt::Knobs::default());
    });
}

#[test]
fn a_group_that_needs_a_declining_member_for_its_quorum_sends_every_heartbeat() {
    simulate(1, |cluster| async move {
        rt::set_knobs(rt::Knobs { batch_size_max: Some(1), ..rt::Knobs::default() });
        for node in &NODES[1..] {
            let port = Arc::new(Port(*node, cluster.clone()));
            let without_groups =
                Heartbeats::new(port, Timing::REGIONAL, Arc::default(), Box::new(|| true));
            cluster.world().heartbeats.insert(*node, without_groups);
        }
        pass(2000).await;
        write_to_all(&cluster).await;
        rt::set_knobs(rt::Knobs::default());
    });
}

/// Gives every node a group to lead, and raises the gaps between their messages beyond the election timeout.
async fn overload(cluster: &Cluster) {
    for (group, node) in cluster.groups(1).iter().zip(NODES).skip(1) {
        group.hand_over(node).await.unwrap();
    }
    pass(1000).await;
    for interval_ms in [600, 900, 1200] {
        cluster.world().bursts = Some((rt::now(), Duration::from_millis(interval_ms)));
        pass(2 * interval_ms + 20).await;
    }
}

fn successor(cluster: &Cluster) -> Option<Group> {
    (2..=3).map(|node| cluster.groups(node).remove(0)).find(|group| group.leader_term().is_some())
}

#[test]
fn overloaded_nodes_keep_their_leaders_and_serve_every_request() {
    simulate(3, |cluster| async move {
        let votes = cluster.world().votes;
        overload(&cluster).await;
        for pause_ms in (0..1200).step_by(100) {
            pass(pause_ms).await;
            cluster.groups(1)[0].propose(Bytes::from_static(b"write")).await.unwrap();
            cluster.groups(1)[0].read_barrier().await.unwrap();
        }
        assert_eq!(cluster.world().votes, votes);
    });
}

#[test]
fn overloaded_nodes_replace_a_lost_leader() {
    simulate(3, |cluster| async move {
        overload(&cluster).await;
        cluster.cut(&ISOLATED);
        pass(60_000).await;
        successor(&cluster).unwrap().propose(Bytes::from_static(b"write")).await.unwrap();
    });
}

#[test]
fn the_election_timeout_is_regular_again_soon_after_an_overload() {
    simulate(3, |cluster| async move {
        overload(&cluster).await;
        cluster.world().bursts = None;
        pass(4000).await;
        let votes = cluster.world().votes;
        cluster.cut(&[(1, 2), (1, 3)]);
        pass(1050).await;
        assert!(cluster.world().votes > votes);
    });
}
