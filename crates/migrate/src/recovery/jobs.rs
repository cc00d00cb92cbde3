//! Runs the restore jobs of a recovery.

use crate::recovery::connection::Nodes;
use crate::recovery::report::{restore_command, time};
use crate::recovery::selection::later_entry;
use crate::recovery::target::send;
use meridian_admin::calls;
use meridian_admin::types::{
    Archived, RestoreCompleteness, RestoreJob, RestoreJobRequest, RestorePurpose, RestoredTable,
};
use std::collections::BTreeMap;

/// The restore of tables from one lost region into one region.
pub(crate) struct Job<'a> {
    pub nodes: &'a Nodes,
    pub request: RestoreJobRequest,
    /// The entries of all lost regions. They are consulted only if the sources are histories.
    pub entries: &'a [Archived],
}

/// The request for tables with all their settings. `sources` are by table name, and belong to one lost region.
pub(crate) fn job_request(
    vault: Option<&str>,
    sources: &BTreeMap<&str, &Archived>,
) -> RestoreJobRequest {
    let first = sources.values().next();
    let numbers = sources.iter().map(|(name, it)| ((*name).to_owned(), it.number.to_string()));
    RestoreJobRequest {
        purpose: RestorePurpose::Rebuild,
        sources: numbers.collect(),
        backup: vault.is_some(),
        cluster: first.map(|it| it.cluster.clone()),
        region: first.map(|it| it.region.clone()),
        vault: vault.map(str::to_owned),
        all_settings: true,
        ..RestoreJobRequest::default()
    }
}

/// Returns the outcome of every requested table, by name.
pub(crate) async fn run_jobs(jobs: &[Job<'_>]) -> BTreeMap<String, RestoredTable> {
    // All jobs are started before the first is awaited, so that the regions work at the same time.
    let mut started = Vec::new();
    for job in jobs {
        started.push(send(job.nodes, calls::start_restore_job(&job.request)).await);
    }
    let mut outcomes = BTreeMap::new();
    for (job, started) in jobs.iter().zip(started) {
        if started.as_ref().is_ok_and(|it| it.continued) {
            job.nodes.show("an earlier command has started this operation; its outcome follows");
        }
        let ended = match started {
            Ok(started) => job.nodes.await_job(started).await,
            Err(error) => Err(error),
        };
        let tables = ended.map(|ended| checked_tables(job, ended));
        record(&mut outcomes, &job.request, tables);
    }
    outcomes
}

/// The tables of a job that has ended. One that may lack writes has failed, unless the store has nothing better.
fn checked_tables(job: &Job<'_>, ended: RestoreJob) -> Vec<RestoredTable> {
    let RestoreJob { mut tables, completeness, .. } = ended;
    for table in &mut tables {
        let name = &table.table;
        let Some(completeness) = completeness.get(name) else { continue };
        if let Some(region) = &completeness.from_region {
            job.nodes.show(&format!(
                "note: the items of table {name} come from the archive of {region}"
            ));
        }
        let Some(complete_at) = &completeness.complete_at else { continue };
        let lack =
            format!("may lack the writes that other regions acknowledged after {complete_at}");
        if let Some(remedy) = remedy(&job.request, job.entries, name, completeness) {
            table.failure.get_or_insert(format!("it was restored, but {lack}; {remedy}"));
        } else {
            job.nodes.show(&format!("warning: table {name} {lack}"));
        }
    }
    tables
}

/// How the operator can get the writes that a restored table may lack. `None` if the store does not have them.
pub(crate) fn remedy(
    request: &RestoreJobRequest,
    entries: &[Archived],
    name: &str,
    completeness: &RestoreCompleteness,
) -> Option<String> {
    if request.backup {
        return None;
    }
    if request.at_ms.is_some() {
        return Some("keep it, or delete it and choose another time".to_owned());
    }
    let number: u64 = request.sources.get(name)?.parse().ok()?;
    let source = completeness.from_region.as_ref().or(request.region.as_ref())?;
    let replicas = entries.iter().filter(|it| it.number == number);
    let other = later_entry(replicas, source, completeness.complete_at.as_ref()?)?;
    Some(format!(
        "the history of {} continues until {}, so restore it too and compare the two: `{}`",
        other.region,
        time(other.latest_ms?),
        restore_command(other, None)
    ))
}

/// Records the tables of a job. A job that was already running keeps its original tables, although more may have become
/// readable since, so a requested table that it lacks has failed.
fn record(
    outcomes: &mut BTreeMap<String, RestoredTable>,
    request: &RestoreJobRequest,
    reported: anyhow::Result<Vec<RestoredTable>>,
) {
    let reason = match reported {
        Ok(tables) => {
            outcomes.extend(tables.into_iter().map(|it| (it.table.clone(), it)));
            "the job that an earlier command started does not include it; repeat the command"
                .to_owned()
        }
        Err(error) => format!("{error:#}"),
    };
    for name in request.sources.keys() {
        outcomes.entry(name.clone()).or_insert_with(|| RestoredTable {
            table: name.clone(),
            at: None,
            status: None,
            failure: Some(reason.clone()),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_that_no_job_reports_has_failed_and_the_others_keep_their_outcome() {
        let entry = Archived::default();
        let request =
            |names: &[&str]| job_request(None, &names.iter().map(|name| (*name, &entry)).collect());
        let music = RestoredTable { table: "music".into(), at: None, status: None, failure: None };
        let mut outcomes = BTreeMap::new();
        record(&mut outcomes, &request(&["music", "films"]), Ok(vec![music]));
        record(&mut outcomes, &request(&["books"]), Err(anyhow::anyhow!("refused")));
        assert_eq!(outcomes["music"].failure, None);
        assert!(outcomes["films"].failure.as_ref().unwrap().contains("does not include it"));
        assert_eq!(outcomes["books"].failure.as_deref(), Some("refused"));
    }

    #[test]
    fn a_table_that_may_lack_writes_fails_if_another_region_has_archived_them() {
        let history = |region: &str, number, latest_ms| Archived {
            region: region.to_owned(),
            number,
            latest_ms: Some(latest_ms),
            ..Archived::default()
        };
        let own = history("r", 1, 100_000);
        let beside = |other: Archived, vault| {
            let request = job_request(vault, &BTreeMap::from([("t", &own)]));
            let completeness =
                RestoreCompleteness { from_region: None, complete_at: Some(time(20_000)) };
            remedy(&request, &[own.clone(), other], "t", &completeness)
        };
        let advice = beside(history("s", 1, 99_000), None).unwrap();
        assert!(advice.contains("--from-region s"), "{advice}");
        assert_eq!(beside(history("s", 1, 25_000), None), None, "that region was lost first");
        assert_eq!(beside(history("s", 2, 99_000), None), None, "it is another table");
        assert_eq!(beside(history("s", 1, 99_000), Some("far")), None);
    }
}
