//! The two regions between which a step cuts or limits the link.

use anyhow::{Context as _, ensure};

use crate::scenario::{Action, OTHER_REGION, Step};
use crate::trials::context::TrialContext;

/// The region that a step targets, and the peer region if the step is the fault of a link.
pub fn regions_of(context: &TrialContext, step: &Step) -> anyhow::Result<(String, Option<String>)> {
    let region = context.region_of(step)?;
    let Action::Fault { disruption, .. } = &step.action else { return Ok((region, None)) };
    let Some(peer) = disruption.peer_region() else { return Ok((region, None)) };
    let cluster = context.cluster()?;
    let regions: Vec<&str> = cluster.regions.iter().map(|region| region.name.as_str()).collect();
    let (target, peer) =
        resolve_endpoints(&region, peer, &regions, context.survey.routed.as_deref())?;
    Ok((target, Some(peer)))
}

/// The target and the peer region of a step in `region`. If the router uses one of them, that is the target, because
/// the RPO is measured on the writes of a fault's target.
fn resolve_endpoints(
    region: &str,
    peer: &str,
    regions: &[&str],
    routed: Option<&str>,
) -> anyhow::Result<(String, String)> {
    let peer = if peer == OTHER_REGION && !regions.contains(&peer) {
        let other = regions.iter().copied().find(|other| *other != region);
        other.context("the fault of a link needs a second region")?
    } else {
        peer
    };
    ensure!(
        peer != region && regions.contains(&peer),
        "`peer_region` is {peer}, but must be a region other than {region}; the cluster has {}",
        regions.join(", ")
    );
    let (target, peer) = if routed == Some(peer) { (peer, region) } else { (region, peer) };
    Ok((target.to_owned(), peer.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_routed_end_of_a_link_is_its_target() {
        let resolved = |region: &str, peer: &str| match resolve_endpoints(
            region,
            peer,
            &["a", "b", "c"],
            Some("a"),
        ) {
            Ok((target, peer)) => format!("{target} to {peer}"),
            Err(error) => error.to_string(),
        };
        assert_eq!(resolved("a", OTHER_REGION), "a to b");
        assert_eq!(resolved("c", "a"), "a to c");
        assert_eq!(resolved("c", "b"), "c to b");
        assert!(resolved("a", "a").contains("other than a"));
        assert!(resolved("a", "mars").contains("the cluster has a, b, c"));
        assert!(resolve_endpoints("a", OTHER_REGION, &["a"], None).is_err());
    }
}
