//! Counts that cover the last 30 to 60 seconds.

use meridian_runtime as rt;
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(30);

pub struct Window<T> {
    current: T,
    /// `None` during the first period.
    previous: Option<T>,
    began: rt::Instant,
}

impl<T: Default> Default for Window<T> {
    fn default() -> Self {
        Window { current: T::default(), previous: None, began: rt::now() }
    }
}

impl<T: Default> Window<T> {
    pub fn current(&mut self) -> &mut T {
        let age = self.began.elapsed();
        if age >= PERIOD {
            let ended = std::mem::take(&mut self.current);
            self.previous = Some(if age < 2 * PERIOD { ended } else { T::default() });
            self.began = if age < 2 * PERIOD { self.began + PERIOD } else { rt::now() };
        }
        &mut self.current
    }

    /// The counts of each period, and the milliseconds that they cover.
    pub fn read(&mut self) -> (impl Iterator<Item = &T>, u64) {
        self.current();
        let covered =
            self.began.elapsed() + self.previous.as_ref().map_or(Duration::ZERO, |_| PERIOD);
        (
            self.previous.iter().chain([&self.current]),
            u64::try_from(covered.as_millis()).unwrap_or(u64::MAX),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn counts_expire_after_one_further_period() {
        let mut window = Window::<u64>::default();
        for (seconds, total, covered_s) in [(10, 1, 10), (30, 2, 40), (30, 2, 40), (500, 1, 30)] {
            rt::sleep(Duration::from_secs(seconds)).await;
            *window.current() += 1;
            let (periods, covered_ms) = window.read();
            assert_eq!((periods.sum::<u64>(), covered_ms), (total, covered_s * 1_000));
        }
    }
}
