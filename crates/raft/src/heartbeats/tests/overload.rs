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
        let without_groups = Heartbeats::new(port, Timing::REGIONAL, Box::new(|| true));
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
            let without_groups = Heartbeats::new(port, Timing::REGIONAL, Box::new(|| true));
            cluster.world().heartbeats.insert(*node, without_groups);
        }
        pass(2000).await;
        write_to_all(&cluster).await;
        rt::set_knobs(rt::Knobs::default());
    });
}
