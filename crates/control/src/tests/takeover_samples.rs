//! The formats of takeovers.

use super::check;
use crate::region::Command;
use crate::region::tests::Region;

#[test]
fn failed_sources_match_their_samples() {
    let mut region = Region::with_nodes(3);
    let table = region.active_table("t");
    let command = Command::SetFailedSources { table, regions: ["b".to_owned()].into() };
    region.done(command.clone());
    check("takeover-command-1", include_bytes!("../../samples/takeover-command-1.bin"), &[command]);
    let sample = include_bytes!("../../samples/takeover-state-1.bin");
    check("takeover-state-1", sample, &[region.state]);
}
