//! Applies the decisions of `ejection` to the nodes.

use crate::Shared;
use crate::nodes::ejection::NodePath;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn eject(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        (0..shared.config.regions.len()).for_each(|region| update_region(&shared, region));
    }
}

fn update_region(shared: &Shared, region: usize) {
    let mut nodes = shared.nodes().clone();
    nodes.retain(|node| node.region == region);
    let (healthy, down): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.is_healthy());
    let ejected = {
        let mut regions = shared.paths.lock().unwrap_or_else(PoisonError::into_inner);
        let mut locked: Vec<_> = healthy.iter().map(|node| node.path()).collect();
        let mut paths: Vec<&mut NodePath> = locked.iter_mut().map(|path| &mut **path).collect();
        regions[region].nodes_to_eject(&mut paths, nodes.len(), shared.uptime())
    };
    healthy.iter().enumerate().for_each(|(index, node)| node.set_ejected(ejected.contains(&index)));
    down.iter().for_each(|node| node.set_ejected(false));
}
