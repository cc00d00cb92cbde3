//! The fault registry on paused time, with a host that records what it is told.

use super::*;
use meridian_admin::fault::DURATION_MS_MAX;
use std::path::Path;

#[derive(Default)]
struct Recorder {
    applied: Mutex<Vec<Fault>>,
    /// Refuses as soon as a fault is applied, as if another node had started one at the same time.
    has_rival: bool,
}

#[async_trait]
impl FaultHost for Recorder {
    fn apply(&self, faults: &[Fault]) {
        *self.applied.lock().unwrap() = faults.to_vec();
    }

    async fn check(&self, _: &Fault) -> Result<(), AdminError> {
        let is_refused = self.has_rival && !self.applied.lock().unwrap().is_empty();
        if is_refused { Err(AdminError::Refused("a rival".into())) } else { Ok(()) }
    }

    fn members(&self) -> Vec<Member> {
        vec![Member { location: options(None).location, admin: "h:1".into() }]
    }
}

fn options(dir: Option<&Path>) -> FaultOptions {
    FaultOptions {
        location: Location { node: 1, region: "r".into(), zone: "a".into() },
        allow_faults: Some(true),
        is_playground: true,
        data_dir: dir.map(Path::to_owned),
        check_config: None,
    }
}

fn open(options: FaultOptions) -> Arc<Faults> {
    let faults = Arc::new(Faults::open(options, Switch::new(), None));
    tokio::spawn(faults.clone().expire());
    faults
}

fn request(id: &str, kind: FaultKind, duration_ms: u64) -> StartFault {
    let fault = Fault { id: id.into(), kind, target: Target::Node { node: 1 } };
    StartFault { fault, duration_ms, dry_run: false }
}

fn clock(id: &str, minutes: i64) -> StartFault {
    request(id, FaultKind::Clock { offset_ms: minutes * 60_000 }, 60_000)
}

fn ids(faults: &Faults) -> Vec<String> {
    faults.list().faults.into_iter().map(|active| active.fault.id).collect()
}

async fn refusal(faults: &Faults, request: StartFault) -> String {
    let dry = faults.start(&StartFault { dry_run: true, ..request.clone() }).await;
    assert_eq!(dry, faults.start(&request).await);
    dry.unwrap_err().to_string()
}

#[tokio::test(start_paused = true)]
async fn overlapping_faults_end_one_by_one() {
    let faults = open(options(None));
    faults.start(&request("long", FaultKind::Blackhole, 2000)).await.unwrap();
    faults.start(&request("short", FaultKind::Blackhole, 1000)).await.unwrap();
    assert!(faults.switch.is_on());
    faults.set_untimed(FaultKind::Blackhole, false);
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert!(faults.switch.is_on());
    // A retry does not extend it.
    faults.start(&request("long", FaultKind::Blackhole, 2000)).await.unwrap();
    assert_eq!(ids(&faults), ["long"]);
    tokio::time::sleep(Duration::from_millis(510)).await;
    assert!(!faults.switch.is_on());
}

#[tokio::test]
async fn untimed_faults_need_no_setting_and_are_stopped_like_others() {
    let faults = open(FaultOptions { allow_faults: Some(false), ..options(None) });
    assert!(refusal(&faults, clock("c", 1)).await.contains("allow_faults = true"));
    faults.set_untimed(FaultKind::Blackhole, true);
    assert!(faults.switch.is_on());
    assert_eq!(faults.list().faults[0].remaining_ms, None);
    faults.stop(Some("another"));
    assert!(faults.switch.is_on());
    faults.stop(None);
    assert!(!faults.switch.is_on());
}

#[tokio::test(start_paused = true)]
async fn without_the_setting_only_the_blackhole_of_a_drill_starts() {
    let id = "drill-00000000000000aa-1";
    let blackhole = request(id, FaultKind::Blackhole, 1000);
    let forbidden = open(FaultOptions { allow_faults: Some(false), ..options(None) });
    assert!(forbidden.list().is_allow_faults_set);
    assert!(refusal(&forbidden, blackhole.clone()).await.contains("allow_faults = true"));

    let faults = open(FaultOptions { allow_faults: None, ..options(None) });
    assert!(!faults.list().is_allow_faults_set);
    for other in [clock(id, 1), request("manual-1", FaultKind::Blackhole, 1000)] {
        assert!(refusal(&faults, other).await.contains("allow_faults = true"));
    }
    faults.start(&blackhole).await.unwrap();
    assert!(faults.switch.is_on());
    tokio::time::sleep(Duration::from_millis(1010)).await;
    assert!(!faults.switch.is_on());
}

#[tokio::test]
async fn a_restart_restores_only_faults_that_are_due_and_allowed() {
    let dir = tempfile::tempdir().unwrap();
    let options = options(Some(dir.path()));
    let first = Faults::open(options.clone(), Switch::new(), None);
    first.attach(Arc::new(Recorder::default()));
    for (id, duration_ms) in [("due", 600_000), ("expired", 1), ("stopped", 600_000)] {
        first.start(&request(id, FaultKind::Blackhole, duration_ms)).await.unwrap();
    }
    first.stop(Some("stopped"));
    let second = open(options.clone());
    assert_eq!((ids(&second), second.switch.is_on()), (vec!["due".to_owned()], true));
    assert_eq!(second.members(), first.members());
    assert!(ids(&open(FaultOptions { allow_faults: Some(false), ..options.clone() })).is_empty());
    assert!(ids(&open(options.clone())).is_empty(), "they do not return with the setting");
    std::fs::write(dir.path().join("faults.json"), "{\"format\":1,").unwrap();
    assert!(ids(&open(options)).is_empty());
}

#[tokio::test]
async fn a_fault_that_cannot_be_stored_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    let faults = open(options(Some(&dir.path().join("missing"))));
    faults.start(&request("f", FaultKind::Blackhole, 60_000)).await.unwrap_err();
    assert!(ids(&faults).is_empty() && !faults.switch.is_on());
}

#[tokio::test]
async fn invalid_requests_and_dry_runs_change_nothing() {
    let faults = open(options(None));
    let hole = |id: &str, duration_ms| request(id, FaultKind::Blackhole, duration_ms);
    let mut elsewhere = hole("f", 1);
    elsewhere.fault.target = Target::Zone { region: "r".into(), zone: "b".into() };
    for (request, text) in [
        (hole("", 1), "letters, digits"),
        (hole("a/b", 1), "letters, digits"),
        (hole("untimed-blackhole", 1), "reserved"),
        (hole("f", 0), "must last"),
        (hole("f", DURATION_MS_MAX + 1), "must last"),
        (elsewhere, "this is node 1"),
        (request("f", FaultKind::FullDisk, 1), "data directory"),
        (request("f", FaultKind::FullDisk, 600_001), "at most 10 minutes"),
        (request("f", FaultKind::Crash, 1), "data directory"),
        (request("f", FaultKind::SlowDisk { delay_ms: 0, hang: true }, 1), "data directory"),
        (request("f", FaultKind::SlowDisk { delay_ms: 0, hang: true }, 600_001), "10 minutes"),
        (request("f", FaultKind::SlowDisk { delay_ms: 0, hang: false }, 1), "either"),
        (request("f", FaultKind::SlowDisk { delay_ms: 1, hang: true }, 1), "either"),
        (request("f", FaultKind::SlowDisk { delay_ms: 10_001, hang: false }, 1), "either"),
        (request("f", FaultKind::Delay { delay_ms: 10_001 }, 1), "the delay"),
        (request("f", FaultKind::PauseReplication { tables: Vec::new() }, 1), "whole region"),
        (request("f", FaultKind::Clock { offset_ms: i64::MIN }, 1), "10 minutes"),
    ] {
        let refusal = refusal(&faults, request).await;
        assert!(refusal.contains(text), "{refusal}");
    }
    faults.start(&StartFault { dry_run: true, ..hole("f", 60_000) }).await.unwrap();
    assert!(ids(&faults).is_empty() && !faults.switch.is_on());
    for n in 0..validate::FAULTS_MAX {
        faults.start(&hole(&n.to_string(), 600_000)).await.unwrap();
    }
    assert!(refusal(&faults, clock("0", 1)).await.contains("another id"));
    assert!(refusal(&faults, hole("f", 1)).await.contains("active already"));
}

#[tokio::test]
async fn the_fault_of_a_link_needs_two_regions_and_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let faults = open(options(Some(dir.path())));
    let cut = |peer: &str| FaultKind::Cut { peer_region: peer.into() };
    let limit = |bytes_per_s| FaultKind::Bandwidth { peer_region: "s".into(), bytes_per_s };
    let of_region = |kind: FaultKind| {
        let mut start = request(kind.name(), kind, 600_000);
        start.fault.target = Target::Region { region: "r".into() };
        start
    };
    assert!(refusal(&faults, request("f", cut("s"), 1)).await.contains("whole region"));
    assert!(refusal(&faults, of_region(cut("r"))).await.contains("a different one"));
    assert!(refusal(&faults, of_region(limit(9_999))).await.contains("at least 10000"));
    let started = [of_region(cut("s")), of_region(limit(10_000))];
    for one in &started {
        faults.start(one).await.unwrap();
    }
    let restored = open(options(Some(dir.path()))).list().faults;
    assert!(restored.iter().map(|it| &it.fault).eq(started.iter().map(|it| &it.fault)));
}

#[tokio::test]
async fn clock_offsets_stay_within_the_limit_whichever_ends_first() {
    let faults = open(options(None));
    faults.start(&clock("ahead", 6)).await.unwrap();
    faults.start(&clock("behind", -6)).await.unwrap();
    assert!(refusal(&faults, clock("more", 5)).await.contains("exceed"));
    faults.start(&clock("more", 4)).await.unwrap();
}

#[tokio::test]
async fn outside_a_playground_a_clock_fault_is_checked_again_once_it_is_visible() {
    let faults = open(FaultOptions { is_playground: false, ..options(None) });
    assert!(refusal(&faults, clock("c", 5)).await.contains("not running"));
    let host = Arc::new(Recorder { has_rival: true, ..Recorder::default() });
    faults.attach(host.clone());
    assert_eq!(faults.start(&clock("c", 5)).await.unwrap_err().to_string(), "a rival");
    assert!(ids(&faults).is_empty() && host.applied.lock().unwrap().is_empty());
    let host = Arc::new(Recorder::default());
    faults.attach(host.clone());
    faults.start(&clock("c", 5)).await.unwrap();
    assert_eq!(*host.applied.lock().unwrap(), [clock("c", 5).fault]);
    assert!(refusal(&faults, clock("d", 1)).await.contains("agreed time"));
}

#[tokio::test(start_paused = true)]
async fn the_faults_of_a_drill_end_when_it_stops_renewing_them() {
    let faults = open(options(None));
    let drill = "drill-00000000000000aa";
    let lease = meridian_admin::types::FaultLease { drill: drill.into(), duration_ms: 1000 };
    for id in [format!("{drill}-1"), "other".to_owned()] {
        faults.start(&request(&id, FaultKind::Blackhole, 60_000)).await.unwrap();
    }
    for _ in 0..3 {
        faults.renew_lease(&lease).unwrap();
        tokio::time::sleep(Duration::from_millis(900)).await;
    }
    assert_eq!(ids(&faults).len(), 2);
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(ids(&faults), ["other"]);
    assert!(faults.renew_lease(&Default::default()).is_err());
}
