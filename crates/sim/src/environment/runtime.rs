//! Runs a simulation on this thread.

use crate::violation::Violation;
use meridian_runtime as rt;
use meridian_runtime::Panicked;

/// The number of polls of other tasks after which one that has yielded is ready again.
const YIELD_POLLS_MAX: u32 = 16;

/// Runs `main` on virtual time, with the scheduler of a seed. It must do its work in tasks that it
/// spawns through [`rt`]. Their panics are returned as violations.
pub fn simulate<T>(seed: u64, main: impl Future<Output = T>) -> (T, Vec<Violation>) {
    rt::start_simulation(seed);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .event_interval(YIELD_POLLS_MAX)
        .enable_time()
        .start_paused(true)
        .build()
        .expect("creating a runtime without threads or sockets cannot fail");
    let result = runtime.block_on(async {
        tokio::spawn(rt::run_scheduler());
        main.await
    });
    drop(runtime);
    let violation = |Panicked { process, message }| Violation {
        property: "no-panic",
        detail: format!("process {}: {message}", process.0),
    };
    (result, rt::stop_simulation().into_iter().map(violation).collect())
}
