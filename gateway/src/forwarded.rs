//! Which DNS queries have been passed on, and to which servers.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_link::os;

/// Queries that are kept; beyond that, all are forgotten.
const KEPT_MAX: usize = 50_000;
/// How often the machine's name servers are read again.
const SERVERS_FOR: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Forwarded {
    /// Whether a workload may ask about a name, and until when that is known.
    questions: Mutex<HashMap<(IpAddr, String), (bool, Instant)>>,
    servers: Mutex<Option<(Vec<SocketAddr>, Instant)>>,
}

impl Forwarded {
    /// Whether a workload may ask about a name; none unless a broker has lately heard of that question.
    pub(super) fn verdict(&self, workload: IpAddr, name: &str) -> Option<bool> {
        let (is_permitted, until) = *self.questions.lock().get(&(workload, name.to_owned()))?;
        (Instant::now() < until).then_some(is_permitted)
    }

    pub(super) fn keep_verdict(&self, workload: IpAddr, name: &str, is_permitted: bool, life: Duration) {
        let mut questions = self.questions.lock();
        if questions.len() >= KEPT_MAX {
            questions.clear();
        }
        questions.insert((workload, name.to_owned()), (is_permitted, Instant::now() + life));
    }

    pub(super) fn forget_verdicts(&self) {
        self.questions.lock().clear();
    }

    /// The name servers of this machine.
    pub(super) fn machine_servers(&self) -> Vec<SocketAddr> {
        let mut known = self.servers.lock();
        known.take_if(|(_, at)| at.elapsed() > SERVERS_FOR);
        known.get_or_insert_with(|| (os::name_servers(), Instant::now())).0.clone()
    }
}
