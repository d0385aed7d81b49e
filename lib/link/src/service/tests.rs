use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::time::Instant;

use super::*;

const DRAIN: Duration = Duration::from_secs(20);

struct Busy(AtomicUsize);

impl Role for Busy {
    const NAME: &str = "test";

    fn trouble(&self) -> Option<String> {
        None
    }

    fn reload(&self, _: &Path) -> Result<Vec<&'static str>, String> {
        Ok(Vec::new())
    }

    fn begin_drain(&self) -> Duration {
        DRAIN
    }

    fn open(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// Drains a service with one open session, does `then` five seconds later, and returns how long the service ran.
async fn drain(then: impl FnOnce(&Busy, &Signals)) -> u64 {
    let service = Service { file: PathBuf::new(), signals: Signals::default(), metrics: String::new };
    let role = Arc::new(Busy(AtomicUsize::new(1)));
    let begun = Instant::now();
    service.signals.drain.cancel();
    let later = async {
        sleep(Duration::from_secs(5)).await;
        then(&role, &service.signals);
    };
    let running = async {
        service.run(&role, HealthPort::None).await;
        begun.elapsed().as_secs()
    };
    tokio::join!(running, later).0
}

#[tokio::test(start_paused = true)]
async fn a_drain_lasts_until_nothing_is_open_or_its_time_is_over_or_it_is_told_to_hurry() {
    assert_eq!(drain(|role, _| role.0.store(0, Ordering::Relaxed)).await, 5);
    assert_eq!(drain(|_, _| {}).await, DRAIN.as_secs());
    assert_eq!(drain(|_, signals| signals.stop.cancel()).await, 5);
}
