//! Records a drill's run in the history of its cluster.

use meridian_admin::types::{Run, RunKind};
use meridian_control::drills::lease::Claims;

use super::operator::Access;
use crate::report::Report;
use crate::report::record::{now_ms, store};

/// What a session knows about its run, apart from the report.
pub struct Recorder {
    /// Absent if the run is not to be recorded.
    access: Option<Access>,
    id: String,
    began_ms: u64,
    is_unattended: bool,
    region: Option<String>,
    is_planned: bool,
}

impl Recorder {
    pub(super) fn new(id: &str, is_unattended: bool) -> Recorder {
        let (id, began_ms) = (id.to_owned(), now_ms());
        Recorder { access: None, id, began_ms, is_unattended, region: None, is_planned: false }
    }

    pub(super) fn enable(&mut self, access: Access) {
        self.access = Some(access);
    }

    pub(super) fn describe(&mut self, claims: &Claims) {
        (self.region, self.is_planned) = (claims.subject.clone(), claims.is_planned);
    }

    /// Call it when the report is complete. A failure becomes a warning in the report.
    pub async fn record(self, report: &mut Report) {
        let Recorder { access, id, began_ms, is_unattended, region, is_planned } = self;
        let Some(access) = access else { return };
        let run = report.record(&id, RunKind::Drill);
        let ended_ms = run.ended_ms.max(began_ms);
        let run = Run { region, is_planned, began_ms, ended_ms, is_unattended, ..run };
        if let Err(error) = async { store(&access.cluster()?, &run).await }.await {
            report.warnings.push(format!("{error:#}"));
        }
    }
}
