//! Control messages are JSON, so the names of their variants and fields are part of the protocol.
//! Each sample is the JSON that follows the format byte.

use super::read_samples;
use crate::messages::comparison::{ComparisonRequest, ComparisonResponse};
use crate::messages::control::{
    Admission, ControlRequest, ControlResponse, GroupChange, Message, decode, encode,
};
use crate::messages::regions::{Findings, RegionsRequest, RegionsResponse};

/// Decodes every sample of a file, and asserts that encoding it yields the same bytes.
fn round_trip<T: Message>(file: &str) -> Vec<T> {
    let check = |json: &str| {
        let sent = format!("\x01{json}");
        let message: T = decode(sent.as_bytes()).unwrap_or_else(|error| panic!("{json}: {error}"));
        assert_eq!(String::from_utf8(encode(&message)).unwrap(), sent);
        message
    };
    read_samples(file).lines().map(check).collect()
}

#[test]
fn control_requests_match_their_samples() {
    let requests: Vec<ControlRequest> = round_trip("control-requests.v1.jsonl");
    assert_every_variant!(
        &requests,
        ControlRequest::Hello { .. },
        ControlRequest::Found(_),
        ControlRequest::Propose { .. },
        ControlRequest::Observe,
        ControlRequest::ObserveSome { .. },
        ControlRequest::ObserveAwake,
        ControlRequest::ObserveShared,
        ControlRequest::Deliveries,
        ControlRequest::DeliveryMarks,
        ControlRequest::KinesisProgress { .. },
        ControlRequest::Step(_),
        ControlRequest::Regions(_),
        ControlRequest::Comparison(ComparisonRequest::Open { .. }),
        ControlRequest::Comparison(ComparisonRequest::Mark { .. }),
        ControlRequest::Comparison(ComparisonRequest::Hash { .. }),
        ControlRequest::Comparison(ComparisonRequest::Page { .. }),
        ControlRequest::Comparison(ComparisonRequest::Read { .. }),
        ControlRequest::Comparison(ComparisonRequest::Fetch { .. }),
        ControlRequest::Comparison(ComparisonRequest::Start { .. }),
        ControlRequest::Comparison(ComparisonRequest::Run { .. }),
        ControlRequest::Comparison(ComparisonRequest::Summary { .. }),
        ControlRequest::Comparison(ComparisonRequest::Replace { .. }),
        ControlRequest::SendSnapshot { .. },
        ControlRequest::ConfirmVoters { .. },
        ControlRequest::ConfirmLearner { .. },
        ControlRequest::LastApplied { .. },
        ControlRequest::Started { .. },
        ControlRequest::FindProcess { .. },
        ControlRequest::Return { .. },
        ControlRequest::Sleep { .. },
        ControlRequest::Wake { .. },
        ControlRequest::GlobalGroup,
        ControlRequest::EnterGlobalGroup(_),
        ControlRequest::Version,
        ControlRequest::HasIdentityKey,
        ControlRequest::Health(_),
        ControlRequest::RegionHealth,
        ControlRequest::StoreFeatureLevel(_),
        ControlRequest::Join { .. },
        ControlRequest::Split { .. },
        ControlRequest::SplitOutcome { .. },
        ControlRequest::Steward { .. },
    );
    let changes = requests.iter().filter_map(|request| match request {
        ControlRequest::Step(step) => Some(&step.change),
        _ => None,
    });
    assert_every_variant!(
        changes,
        GroupChange::AddLearner(_),
        GroupChange::ChangeVoters(..),
        GroupChange::RemoveLearner(_),
        GroupChange::Transfer(_),
    );
    let about_regions = requests.iter().filter_map(|request| match request {
        ControlRequest::Regions(request) => Some(request),
        _ => None,
    });
    assert_every_variant!(
        about_regions,
        RegionsRequest::TableNames { .. },
        RegionsRequest::GlobalIndex,
        RegionsRequest::RegionIndex,
        RegionsRequest::Clock,
        RegionsRequest::ReplicationStatus,
        RegionsRequest::ReplicationStatusOf { .. },
        RegionsRequest::Sleepers { .. },
        RegionsRequest::Roster { .. },
        RegionsRequest::Received { .. },
        RegionsRequest::Findings { which: Findings::Conflicts, .. },
        RegionsRequest::Findings { which: Findings::Stranded, .. },
        RegionsRequest::Findings { which: Findings::Missed, .. },
        RegionsRequest::Table { .. },
        RegionsRequest::Contents { .. },
        RegionsRequest::WasRemoved { .. },
        RegionsRequest::SealedMarks { .. },
        RegionsRequest::Execution { .. },
        RegionsRequest::Fill { .. },
        RegionsRequest::IsRegional { .. },
        RegionsRequest::Fence { .. },
        RegionsRequest::FenceTables { .. },
        RegionsRequest::FenceEpochs { .. },
        RegionsRequest::Merged,
        RegionsRequest::PartitionMap { .. },
        RegionsRequest::BeginSplit(_),
        RegionsRequest::Currency { .. },
    );
}

#[test]
fn control_responses_match_their_samples() {
    let responses: Vec<ControlResponse> = round_trip("control-responses.v1.jsonl");
    assert_every_variant!(
        &responses,
        ControlResponse::Hello { .. },
        ControlResponse::Done,
        ControlResponse::Split { .. },
        ControlResponse::SplitOutcome(_),
        ControlResponse::Proposed { .. },
        ControlResponse::Observed { .. },
        ControlResponse::NotLeader { .. },
        ControlResponse::Unknown,
        ControlResponse::Regions(_),
        ControlResponse::Comparison(ComparisonResponse::Done),
        ControlResponse::Comparison(ComparisonResponse::Opened(_)),
        ControlResponse::Comparison(ComparisonResponse::Hashed { .. }),
        ControlResponse::Comparison(ComparisonResponse::Page { .. }),
        ControlResponse::Comparison(ComparisonResponse::Digests(_)),
        ControlResponse::Comparison(ComparisonResponse::Repair(_)),
        ControlResponse::Comparison(ComparisonResponse::Summary(_)),
        ControlResponse::Comparison(ComparisonResponse::Compared(_)),
        ControlResponse::Comparison(ComparisonResponse::Refused(_)),
        ControlResponse::Started(_),
        ControlResponse::LastApplied(_),
        ControlResponse::Process(_),
        ControlResponse::Asleep { .. },
        ControlResponse::GlobalGroup { .. },
        ControlResponse::Version(_),
        ControlResponse::HasIdentityKey(_),
        ControlResponse::RegionHealth(_),
        ControlResponse::Return { .. },
        ControlResponse::Steward(_),
        ControlResponse::Deliveries(_),
        ControlResponse::DeliveryMarks(_),
        ControlResponse::Join(Admission::Added),
        ControlResponse::Join(Admission::Vacant { .. }),
        ControlResponse::Join(Admission::Granted { .. }),
    );
    let about_regions = responses.iter().filter_map(|response| match response {
        ControlResponse::Regions(response) => Some(response),
        _ => None,
    });
    assert_every_variant!(
        about_regions,
        RegionsResponse::TableNames(_),
        RegionsResponse::Index(_),
        RegionsResponse::Clock(_),
        RegionsResponse::ReplicationStatus(_),
        RegionsResponse::RosterAcknowledged { .. },
        RegionsResponse::Done,
        RegionsResponse::Findings { .. },
        RegionsResponse::Table(_),
        RegionsResponse::Contents(_),
        RegionsResponse::Sleepers { .. },
        RegionsResponse::Currency(_),
        RegionsResponse::Removed(_),
        RegionsResponse::RemovedAt { .. },
        RegionsResponse::Progress(_),
        RegionsResponse::Fill(_),
        RegionsResponse::Marks(_),
        RegionsResponse::PartitionMap(_),
        RegionsResponse::NotHere,
    );
}
