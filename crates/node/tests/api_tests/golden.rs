//! Runs `tests/golden/*.txt` against a node in memory, and `tests/golden/regions/*.txt` against a cluster of three
//! regions. `MERIDIAN_GOLDEN=rewrite` writes the answers as they are.

use crate::api_tests::{Served, context};
use crate::cluster_tests::harness::testing::TIMEOUT;
use async_trait::async_trait;
use meridian_api::handle;
use meridian_node::Node;
use meridian_runtime as rt;
use meridian_transcripts::{Responder, differences, parse, render, run, status_of};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The region that is asked.
struct Asked {
    node: Arc<Node>,
    others: Vec<Arc<Node>>,
    until: rt::Instant,
}

impl Asked {
    /// A replica whose removal is held stays DELETING.
    fn hold_removals(&self, is_held: bool) {
        for node in &self.others {
            node.context.tasks.set_suspended("global tables", is_held);
        }
    }
}

#[async_trait]
impl Responder for Asked {
    async fn call(&mut self, target: &str, body: &str) -> (u16, String) {
        // The exchanges up to the next `@until` see the removal in progress, however slowly they are sent.
        if body.contains(r#""Delete":{"RegionName""#) {
            self.hold_removals(true);
        }
        let (status, body) =
            match handle(&*self.node, &context(0), None, target, body.as_bytes(), None).await {
                Ok(body) => (200, body),
                Err(error) => (status_of(error.row().fault), error.body()),
            };
        (status, String::from_utf8(body).expect("answers are JSON"))
    }

    async fn pause(&mut self) -> bool {
        self.hold_removals(false);
        rt::sleep(Duration::from_millis(20)).await;
        rt::now() < self.until
    }
}

/// The transcripts of a folder, in the order of their names.
pub fn files(folder: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden").join(folder);
    let files = std::fs::read_dir(folder).expect("the folder of transcripts is there");
    let files = files.map(|entry| entry.expect("a readable folder").path());
    let mut files: Vec<PathBuf> = files.filter(|path| path.extension().is_some()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
    files.sort();
    files
}

async fn check(folder: &str, regions: u64) {
    let served = Served::start(regions).await;
    let rewrite = std::env::var("MERIDIAN_GOLDEN").is_ok_and(|how| how == "rewrite");
    let mut wrong = String::new();
    let files = files(folder);
    assert!(!files.is_empty());
    for path in files {
        let text = std::fs::read_to_string(&path).expect("a readable file");
        let parts = parse(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let node = Arc::clone(served.node());
        let others = served.cluster.nodes[1..].to_vec();
        let now = run(&parts, &mut Asked { node, others, until: rt::now() + TIMEOUT }).await;
        let now = now.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        if rewrite {
            std::fs::write(&path, render(&now)).expect("a writable file");
            continue;
        }
        let differences = differences(&parts, &now);
        if !differences.is_empty() {
            wrong += &format!("{}\n{differences}", path.display());
        }
    }
    served.cluster.stop().await;
    assert!(wrong.is_empty(), "{wrong}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transcripts_of_one_region() {
    check("", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transcripts_of_three_regions() {
    check("regions", 3).await;
}
