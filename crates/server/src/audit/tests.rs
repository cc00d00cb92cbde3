//! Tests of `audit`.

use super::*;
use serde_json::Value;
use std::net::IpAddr;

const TIME: Duration = Duration::from_secs(20);

struct Log {
    folder: tempfile::TempDir,
    log: AuditLog,
}

impl Log {
    fn new(file_bytes_max: u64, files_max: u32) -> Log {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("audit.log");
        let config = AuditConfig { file, file_bytes_max, files_max, tables: Vec::new() };
        let log = AuditLog::open(&config).unwrap();
        Log { folder, log }
    }

    async fn record(&self, id: &str) {
        self.log.record(&entry(id));
        let begin = Instant::now();
        self.log.settle(TIME).await;
        assert!(begin.elapsed() < TIME, "the writer was not told");
    }

    /// What is noted in a file: ids of requests, and numbers of dropped lines.
    fn content(&self, file: &str) -> Vec<String> {
        let text = std::fs::read_to_string(self.folder.path().join(file)).unwrap();
        let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let told = lines.map(|line| match line["request_id"].as_str() {
            Some(id) => id.to_owned(),
            None => format!("dropped {}", line["dropped"]),
        });
        told.collect()
    }
}

fn entry(request_id: &str) -> Entry {
    let mut entry = Entry::new(Source::Api, request_id, IpAddr::from([192, 0, 2, 1]), true);
    entry.operation = Some("ListTables".to_owned());
    entry.set_result(200, "ok");
    entry
}

#[test]
fn a_line_is_one_object() {
    let line = String::from_utf8(line(entry("a\nb"))).unwrap();
    let (time, rest) = line.split_at(r#"{"time":"2026-12-22T12:00:00.000Z""#.len());
    assert!(time.starts_with(r#"{"time":"2"#) && time.ends_with(r#"Z""#), "{time}");
    let expected =
        r#","source":"api","request_id":"a\nb","user":null,"address":"192.0.2.1","tls":true,"#
            .to_owned()
            + r#""operation":"ListTables","resources":[],"result":"ok","status":200}"#
            + "\n";
    assert_eq!(rest, expected);
}

#[tokio::test]
async fn who_hangs_up_is_noted() {
    let log = Log::new(0, 1);
    let mut call = Call::begin(&log.log, entry("1"));
    call.is_logged = true;
    drop(call);
    drop(Call::begin(&log.log, entry("an item of another table")));
    log.log.settle(TIME).await;
    assert_eq!(log.content("audit.log"), ["1"]);
}

#[tokio::test]
async fn only_so_many_files_are_kept() {
    let log = Log::new(2 * line(entry("1")).len() as u64, 3);
    for id in 1..=7 {
        log.record(&id.to_string()).await;
    }
    assert_eq!(log.content("audit.log"), ["7"]);
    assert_eq!(log.content("audit.log.1"), ["5", "6"]);
    assert_eq!(log.content("audit.log.2"), ["3", "4"]);
    assert_eq!(std::fs::read_dir(log.folder.path()).unwrap().count(), 3);
}

#[tokio::test]
async fn a_renamed_file_is_followed_by_a_new_one() {
    let log = Log::new(0, 1);
    log.record("1").await;
    let name = |name: &str| log.folder.path().join(name);
    std::fs::rename(name("audit.log"), name("moved")).unwrap();
    log.record("2").await;
    log.log.reopen();
    log.record("3").await;
    assert_eq!(log.content("moved"), ["1", "2"]);
    assert_eq!(log.content("audit.log"), ["3"]);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn what_a_full_disk_does_not_take_is_counted() {
    let log = Log::new(0, 1);
    let file = log.folder.path().join("audit.log");
    std::fs::remove_file(&file).unwrap();
    std::os::unix::fs::symlink("/dev/full", &file).unwrap();
    log.log.reopen();
    log.record("1").await;
    log.record("2").await;
    std::fs::remove_file(&file).unwrap();
    log.log.reopen();
    log.record("3").await;
    assert_eq!(log.content("audit.log").concat(), "dropped 23");
}

#[tokio::test]
async fn what_finds_no_space_is_counted() {
    let log = Log::new(0, 1);
    log.record("1").await;
    log.record(&"x".repeat(QUEUED_BYTES_MAX)).await;
    log.record("2").await;
    assert_eq!(log.content("audit.log"), ["1", "dropped 1", "2"]);
}

#[tokio::test]
async fn refused_unauthenticated_requests_do_not_displace_others() {
    let log = Log::new(0, 1);
    let mut refused = entry("refused");
    refused.set_result(400, "InvalidSignatureException");
    for _ in 0..=UNAUTHENTICATED_LINES_MAX {
        log.log.record(&refused);
        log.log.settle(TIME).await;
    }
    refused.user = Some("somebody".to_owned());
    refused.request_id = "known".to_owned();
    log.log.record(&refused);
    log.log.settle(TIME).await;
    let content = log.content("audit.log");
    assert_eq!(content.iter().filter(|line| *line == "refused").count(), 600);
    assert_eq!(content[600..], ["dropped 1", "known"]);
}

#[test]
fn settling_ends_even_if_the_blocking_pool_is_exhausted() {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().max_blocking_threads(1).build().unwrap().block_on(async {
        let (_release, released) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || released.recv());
        let log = Log::new(0, 1);
        tokio::time::timeout(TIME, log.log.settle(Duration::from_millis(1))).await.unwrap();
    });
}
