//! Records a drill's run in the history of its cluster.

use meridian_admin::types::{Run, RunKind, RunVerdict};

use super::operator::Access;
use crate::report::record::{now_ms, store};
use crate::report::{Effect, Report};

/// What a session knows about its run, apart from the report.
pub struct Recorder {
    /// Absent if the run is not to be recorded.
    access: Option<Access>,
    id: String,
    began_ms: u64,
    is_unattended: bool,
}

impl Recorder {
    pub(super) fn new(id: &str, is_unattended: bool) -> Recorder {
        Recorder { access: None, id: id.to_owned(), began_ms: now_ms(), is_unattended }
    }

    pub(super) fn enable(&mut self, access: Access) {
        self.access = Some(access);
    }

    /// Call it when the report is complete.
    pub async fn record(self, report: &Report) -> anyhow::Result<()> {
        let Recorder { access, id, began_ms, is_unattended } = self;
        let Some(access) = access else { return Ok(()) };
        let Effect { changed_nothing, region, is_planned } =
            report.effect.clone().unwrap_or_else(Effect::nothing);
        let mut run = report.record(&id, RunKind::Drill);
        if changed_nothing {
            run.verdict = RunVerdict::Skipped;
        }
        let ended_ms = run.ended_ms.max(began_ms);
        let run = Run { region, is_planned, began_ms, ended_ms, is_unattended, ..run };
        store(&access.cluster()?, &run).await
    }
}
