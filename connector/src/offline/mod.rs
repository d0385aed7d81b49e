//! Offline access: asks every broker about its lease, stores the grant, and fences the sessions that have no lease.
//!
//! **Invariant:** a position is confirmed only once no session and no later process can act on an earlier floor.

pub mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_link::end::{End, Fence};
use selvedge_link::stream::{Answer, Link};
use selvedge_proto::clock::{Moment, boot_ms};
use selvedge_proto::control::{OfflineAnswer, OfflineAsk, Position, from_end};
use selvedge_proto::{jobs, private_file, state_file};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::Role;
use rules::{ANSWER_LIFE_MS, Grant, Place, Rules};

const FILE_NAME: &str = "offline.json";
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// A renewal that changes nothing else is saved this often; a crash costs at most this much of the grant.
const SAVE_INTERVAL_MS: u64 = 30_000;

pub(super) struct Offline {
    path: PathBuf,
    /// The cluster and this connector's ID in it.
    owner: String,
    inner: Mutex<Inner>,
    /// Notified when there is something to save, or to tell the brokers.
    news: Notify,
}

#[derive(Default)]
struct Inner {
    rules: Rules,
    /// The brokers that want to be asked.
    wanted: BTreeSet<u64>,
    /// By broker and application. They are kept only while they are open.
    fences: BTreeMap<(u64, String), Arc<Fence>>,
}

impl Offline {
    pub(super) fn open(end: &End) -> Self {
        let path = end.dir().join(FILE_NAME);
        let owner = format!("{:032x} {}", u128::from_be_bytes(end.anchors.cluster_id()), end.spiffe);
        let saved: Option<Saved> = state_file::or_report(state_file::json(&path, state_file::REBUILT));
        let rules = Rules::new(saved.filter(|it| it.owner == owner).map(|it| it.grant));
        Self { path, owner, inner: Mutex::new(Inner { rules, ..Inner::default() }), news: Notify::new() }
    }

    pub(super) fn set_wanted(&self, node: u64, is_wanted: bool) {
        let wanted = &mut self.inner.lock().wanted;
        if !is_wanted {
            wanted.remove(&node);
        } else if wanted.insert(node) {
            self.news.notify_one();
        }
    }

    /// The fence of a broker's offline sessions to an application; a closed one if it may have none.
    pub(super) fn fence(&self, node: u64, application: &str) -> Arc<Fence> {
        self.inner.lock().fences.get(&(node, application.to_owned())).cloned().unwrap_or_default()
    }

    /// Gives up the grant, because this connector or its brokers are no longer trusted.
    pub(super) fn discard(&self) {
        let mut inner = self.inner.lock();
        inner.rules.grant = None;
        inner.keep_fences(|_| false);
    }

    fn take(&self, node: u64, answer: &OfflineAnswer, asked: Moment) {
        let mut inner = self.inner.lock();
        let summary = |inner: &Inner| (inner.rules.grant.as_ref().map(|it| it.floor), inner.fences.len());
        let before = summary(&inner);
        let carried = inner.rules.answered(node, answer, asked, Moment::now());
        inner.keep_fences(|(other, id)| !answer.has_lease && (*other != node || carried.contains_key(id)));
        for (id, until_ms) in carried {
            inner.fences.entry((node, id)).or_default().extend(until_ms);
        }
        if before.1 == 0 && !inner.fences.is_empty() {
            warn!("no broker has a quorum: carrying sessions to applications with `offline_for`");
        }
        if summary(&inner) != before {
            self.news.notify_one();
        }
    }
}

impl Inner {
    /// Closes the other fences for good, and those whose deadline has passed.
    fn keep_fences(&mut self, is_kept: impl Fn(&(u64, String)) -> bool) {
        let had_any = !self.fences.is_empty();
        let now_ms = boot_ms();
        self.fences.extract_if(.., |key, fence| !is_kept(key) || !fence.is_open(now_ms)).for_each(|(_, it)| it.end());
        if had_any && self.fences.is_empty() {
            info!("no longer carrying sessions offline");
        }
    }
}

/// Asks and saves until `shutdown`.
pub(super) async fn run(role: Arc<Role>, shutdown: CancellationToken) {
    let offline = &role.offline;
    let mut file = File { path: offline.path.clone(), owner: offline.owner.clone(), saved: None, confirmed: None };
    let mut asks = JoinSet::new();
    loop {
        if role.links.is_rejected() {
            offline.discard();
        }
        let (grant, is_outage, is_wanted) = {
            let mut inner = offline.inner.lock();
            inner.keep_fences(|_| true);
            let has_time_left = inner.rules.has_time_left(Moment::now());
            (
                inner.rules.grant.clone(),
                inner.rules.is_outage() && has_time_left,
                has_time_left || !inner.wanted.is_empty(),
            )
        };
        file.save(grant, is_outage).await;
        if is_outage {
            role.end.brokers().brokers.iter().for_each(|broker| role.links.demand(broker.node));
        }
        while asks.try_join_next().is_some() {}
        if is_wanted {
            for link in role.links.all() {
                asks.spawn(ask(role.clone(), link, file.confirmed));
            }
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = jobs::pause(ASK_INTERVAL) => {}
            () = async { tokio::join!(offline.news.notified(), tokio::time::sleep(ASK_INTERVAL / 5)); } => {}
        }
    }
}

async fn ask(role: Arc<Role>, link: Arc<Link>, confirmed: Option<Place>) -> Option<()> {
    let node = link.broker.node;
    let accepted = role.offline.inner.lock().fences.keys().filter(|it| it.0 == node).map(|it| it.1.clone()).collect();
    let confirmed = confirmed.map(|(epoch, seq)| Position { epoch, seq });
    let asked = Moment::now();
    let answer = link.ask(|request| from_end::Message::OfflineAsk(OfflineAsk { request, confirmed, accepted })).ok()?;
    let Answer::Offline(answer) = timeout(Duration::from_millis(ANSWER_LIFE_MS), answer).await.ok()?.ok()? else {
        return None;
    };
    (!role.end.is_compromised(link.authority)).then(|| role.offline.take(node, &answer, asked))
}

/// Positions mean nothing after the directory has been enrolled again.
#[derive(Serialize, Deserialize)]
struct Saved {
    owner: String,
    grant: Grant,
}

/// The grant on disk.
struct File {
    path: PathBuf,
    owner: String,
    /// `None` while it is unknown.
    saved: Option<Option<Grant>>,
    confirmed: Option<Place>,
}

impl File {
    async fn save(&mut self, grant: Option<Grant>, is_outage: bool) {
        let is_recent = |old: &Grant, new: &Grant| {
            !is_outage
                && old.floor == new.floor
                && old.applications_ms.keys().eq(new.applications_ms.keys())
                && new.asked.left_ms(old.asked, SAVE_INTERVAL_MS) > 0
        };
        let is_saved = |old: &Option<Grant>| {
            *old == grant || old.as_ref().zip(grant.as_ref()).is_some_and(|(old, new)| is_recent(old, new))
        };
        if !self.saved.as_ref().is_some_and(is_saved) {
            let path = self.path.clone();
            let new = grant.clone().map(|grant| Saved { owner: self.owner.clone(), grant });
            match tokio::task::spawn_blocking(move || write(&path, new.as_ref()))
                .await
                .map_err(io::Error::other)
                .flatten()
            {
                Ok(()) => self.saved = Some(grant.clone()),
                Err(error) if self.saved.take().is_some() => {
                    return warn!(%error, "cannot save the offline grant, so revocations stay unconfirmed");
                }
                Err(_) => return,
            }
        }
        self.confirmed = grant.map(|it| it.position);
    }
}

/// On a full disk, having no file is as safe as having the new one.
fn write(path: &Path, grant: Option<&Saved>) -> io::Result<()> {
    if let Some(grant) = grant
        && private_file::replace(path, &serde_json::to_vec(grant)?).is_ok()
    {
        return Ok(());
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
