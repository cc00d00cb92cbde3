//! The checks of a new fault that need no other node.
//!
//! Tested by `tests.rs`.

use super::FaultOptions;
use meridian_admin::backend::AdminError;
use meridian_admin::fault::{
    BANDWIDTH_BYTES_PER_S_MIN, CLOCK_OFFSET_MS_MAX, DELAY_MS_MAX, DISK_FAULT_MS_MAX,
    DURATION_MS_MAX, Fault, FaultKind, StartFault, Target,
};

/// The prefix of the ids of the faults of `/admin/blackhole` and `/admin/fault`.
pub(super) const UNTIMED_PREFIX: &str = "untimed-";
/// The smallest clock offset outside a playground. Other nodes must be able to detect the offset.
pub(super) const CLOCK_OFFSET_MS_MIN: i64 = 1000;
/// The maximum number of active faults on one node.
pub(super) const FAULTS_MAX: usize = 32;
const ID_BYTES_MAX: usize = 64;
/// The maximum number of tables that one fault names.
const TABLES_MAX: usize = 100;
const TABLE_NAME_BYTES_MAX: usize = 255;

fn require_valid(condition: bool, text: impl Into<String>) -> Result<(), AdminError> {
    if condition { Ok(()) } else { Err(AdminError::Invalid(text.into())) }
}

fn require_allowed(condition: bool, text: impl Into<String>) -> Result<(), AdminError> {
    if condition { Ok(()) } else { Err(AdminError::Refused(text.into())) }
}

/// Checks a request without regard to the active faults.
pub(super) fn check_request(
    request: &StartFault,
    options: &FaultOptions,
) -> Result<(), AdminError> {
    let fault = &request.fault;
    let location = &options.location;
    require_allowed(
        options.allows(fault),
        "faults are not allowed: set `allow_faults = true` in the node's configuration and restart it",
    )?;
    let is_plain = fault.id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    require_valid(
        is_plain && (1..=ID_BYTES_MAX).contains(&fault.id.len()),
        format!("a fault's id must be 1 to {ID_BYTES_MAX} letters, digits and dashes"),
    )?;
    require_valid(
        !fault.id.starts_with(UNTIMED_PREFIX),
        format!("ids that begin with `{UNTIMED_PREFIX}` are reserved"),
    )?;
    require_valid(
        (1..=DURATION_MS_MAX).contains(&request.duration_ms),
        format!("a fault must last between 1 ms and {} hours", DURATION_MS_MAX / 3_600_000),
    )?;
    require_valid(
        !matches!(fault.kind, FaultKind::FullDisk | FaultKind::SlowDisk { .. })
            || request.duration_ms <= DISK_FAULT_MS_MAX,
        format!(
            "{} must last at most {} minutes, because the node's memory and log grow meanwhile",
            fault.kind.name(),
            DISK_FAULT_MS_MAX / 60_000
        ),
    )?;
    require_valid(
        fault.involves(location),
        format!(
            "the fault's target is {}, but this is node {} in zone {} of {}",
            fault.target, location.node, location.zone, location.region
        ),
    )?;
    check_kind(fault, options)
}

fn check_kind(fault: &Fault, options: &FaultOptions) -> Result<(), AdminError> {
    match &fault.kind {
        FaultKind::Blackhole | FaultKind::Isolate { .. } => Ok(()),
        FaultKind::Crash | FaultKind::FullDisk => check_restart(&fault.kind, options),
        FaultKind::Delay { delay_ms } => require_valid(
            (1..=DELAY_MS_MAX).contains(delay_ms),
            format!("the delay must be between 1 and {DELAY_MS_MAX} ms"),
        ),
        FaultKind::Cut { peer_region } => check_link(fault, peer_region),
        FaultKind::Bandwidth { peer_region, bytes_per_s } => {
            require_valid(
                *bytes_per_s >= BANDWIDTH_BYTES_PER_S_MIN,
                format!(
                    "the limit must be at least {BANDWIDTH_BYTES_PER_S_MIN} bytes per second; to stop all traffic, \
                     use the fault `cut`"
                ),
            )?;
            check_link(fault, peer_region)
        }
        FaultKind::SlowDisk { delay_ms, hang } => {
            require_valid(
                if *hang { *delay_ms == 0 } else { (1..=DELAY_MS_MAX).contains(delay_ms) },
                format!("slow-disk needs either `hang` or a delay between 1 and {DELAY_MS_MAX} ms"),
            )?;
            check_data_dir(&fault.kind, options)
        }
        FaultKind::PauseReplication { tables } => {
            require_valid(
                matches!(fault.target, Target::Region { .. }),
                "the target of pause-replication must be a whole region",
            )?;
            let is_name = |name: &String| (1..=TABLE_NAME_BYTES_MAX).contains(&name.len());
            require_valid(
                tables.len() <= TABLES_MAX && tables.iter().all(is_name),
                format!(
                    "name at most {TABLES_MAX} tables, each in 1 to {TABLE_NAME_BYTES_MAX} bytes"
                ),
            )
        }
        FaultKind::Clock { offset_ms } => {
            let min = if options.is_playground { 1 } else { CLOCK_OFFSET_MS_MIN };
            require_valid(
                (min..=CLOCK_OFFSET_MS_MAX).contains(&offset_ms.saturating_abs()),
                format!(
                    "the clock offset must be between {min} ms and {} minutes, ahead or behind",
                    CLOCK_OFFSET_MS_MAX / 60_000
                ),
            )
        }
    }
}

fn check_link(fault: &Fault, peer_region: &str) -> Result<(), AdminError> {
    require_valid(
        matches!(&fault.target, Target::Region { region } if region != peer_region),
        format!(
            "the target of {} must be a whole region, and its peer region a different one",
            fault.kind.name()
        ),
    )
}

fn check_data_dir(kind: &FaultKind, options: &FaultOptions) -> Result<(), AdminError> {
    require_allowed(
        options.data_dir.is_some(),
        format!("{kind} needs a data directory, and the node keeps its data in memory"),
    )
}

/// Checks that the node would start again after a fault that may re-execute its process.
fn check_restart(kind: &FaultKind, options: &FaultOptions) -> Result<(), AdminError> {
    check_data_dir(kind, options)?;
    if let Err(error) = meridian_runtime::os::own_program() {
        return Err(AdminError::Refused(format!(
            "the node could not restart after {kind}, because {error}; restart the node first"
        )));
    }
    options.check_config.as_ref().map_or(Ok(()), |check| check()).map_err(|error| {
        AdminError::Refused(format!(
            "the node could not restart after {kind}; correct its configuration first: {error}"
        ))
    })
}

/// Checks a fault against those that are active on this node.
pub(super) fn check_combination(
    fault: &Fault,
    active: &[Fault],
    options: &FaultOptions,
) -> Result<(), AdminError> {
    require_allowed(
        active.iter().all(|other| other.id != fault.id),
        format!("a different fault with the id {} is active: choose another id", fault.id),
    )?;
    require_allowed(
        active.len() < FAULTS_MAX,
        format!(
            "{FAULTS_MAX} faults are active already: end some with `meridian admin fault stop`"
        ),
    )?;
    let FaultKind::Clock { offset_ms } = fault.kind else { return Ok(()) };
    let mut sum_ms = offset_ms;
    for other in active {
        let FaultKind::Clock { offset_ms: other_ms } = other.kind else { continue };
        require_allowed(
            options.is_playground,
            format!(
                "clock fault {0} is active, and two could move the cluster's agreed time: end it first with \
                 `meridian admin fault stop {0}`",
                other.id
            ),
        )?;
        // An offset in the other direction does not count, because it may end first.
        if other_ms.signum() == offset_ms.signum() {
            sum_ms = sum_ms.saturating_add(other_ms);
        }
    }
    require_allowed(
        sum_ms.saturating_abs() <= CLOCK_OFFSET_MS_MAX,
        format!(
            "together with the active clock faults the offset would exceed {} minutes",
            CLOCK_OFFSET_MS_MAX / 60_000
        ),
    )
}
