//! A scenario: which faults to inject, and which bounds to expect.

use std::time::Duration;

use serde::{Deserialize, Deserializer};

use super::deployment::{Deployment, Kind};
use super::target::{ROLES, Roles, Target};
use super::yaml::{self, Mistake, Source, Time};

const FAULTS_MAX: usize = 100;
const DURATION_DEFAULT: Duration = Duration::from_secs(20);
const FLAP_MIN: Duration = Duration::from_millis(100);
/// From the least that IPv4 allows (RFC 791) to below the size of the largest packet in a run.
const MTU_BYTES: std::ops::RangeInclusive<u16> = 68..=1_499;

/// What to do to a deployment.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// A sentence for the list and the report.
    #[serde(default)]
    pub about: String,
    /// The machines that start with an earlier build.
    pub(crate) released: Option<Target>,
    /// Leaves out all brokers but the first.
    #[serde(default)]
    single_broker: bool,
    /// Each laptop runs a transfer over ssh, which must survive.
    #[serde(default)]
    pub(crate) ssh: bool,
    /// Leavers are disabled in the directory, instead of being added to a denied group.
    #[serde(default)]
    pub(crate) disable_users: bool,
    /// The applications get HTTP health checks.
    #[serde(default)]
    pub(crate) http_checks: bool,
    /// The first application gets this setting, and all transfers over ssh.
    pub(crate) offline_for: Option<Time>,
    /// Leavers have ssh sessions, and are deactivated with a single request at this time, instead of during each fault.
    pub(crate) deactivate_once_at: Option<Time>,
    pub(crate) faults: Vec<Fault>,
    #[serde(default)]
    pub(crate) expect: Expect,
}

/// Bounds on what users may notice.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Expect {
    /// Longest time in which no broker acknowledges a change.
    pub(crate) writes_pause: Option<Time>,
    /// Longest wait for a new session, beyond the usual.
    pub(crate) new_sessions_pause: Option<Time>,
    /// Longest pause of any session; none may be cut.
    pub(crate) sessions_pause: Option<Time>,
    /// Longest pause of a session whose path no fault has hit.
    pub(crate) other_sessions_pause: Option<Time>,
    /// Most elections.
    pub(crate) elections: Option<u64>,
    /// Longest time for which a broker lacks a change that another has applied.
    pub(crate) lag: Option<Time>,
    /// Time after which a broker with a fault must neither lead nor open sessions.
    pub(crate) avoided_within: Option<Time>,
    /// Most sessions that one broker sends to a connector during its fault.
    pub(crate) misrouted: Option<usize>,
    /// Time after its fault within which a connector must carry a new session.
    pub(crate) reused_within: Option<Time>,
    /// Time after which, without a quorum, the application with `offline_for` must work, and no other.
    pub(crate) offline_within: Option<Time>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Fault {
    pub(crate) action: Action,
    pub(crate) target: Target,
    /// The other side, for faults of the network.
    pub(crate) from: Target,
    /// When it begins, after the first fault; `None`: after the one before has ended.
    pub(crate) at: Option<Duration>,
    pub(crate) lasts: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Action {
    Kill,
    Freeze,
    PowerOff,
    Restart,
    Upgrade,
    Destroy,
    Corrupt(Damaged),
    FillDisk,
    StallDisk,
    /// Each sync takes this much longer.
    SlowDisk(Duration),
    Overload,
    Move,
    /// Drops packets in both directions; with a time, by turns for that long and not for that long.
    Cut(Option<Duration>),
    /// Drops only the connections that the target opens.
    Block,
    /// Drops only the packets that the target sends.
    Mute,
    Degrade(Degradation),
    /// A connector's applications accept connections, but do not answer.
    FreezeApp,
    /// Drops a connector's packets of more bytes to its applications.
    DegradeApp(u16),
    /// Applies policies of this many bytes.
    Apply(u64),
    RotateCa,
    Disaster(Disaster),
    /// Stands for this many faults that the seed chooses.
    Random(usize),
}

/// What happens to the packets in each direction of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Degradation {
    pub(crate) loss_percent: u8,
    pub(crate) delay: Duration,
    /// A link with a shorter round trip gets this one, before `delay` is added.
    pub(crate) round_trip: Duration,
    pub(crate) bits_per_s: Option<u64>,
    /// Packets of more bytes are dropped, without an ICMP message.
    pub(crate) mtu: Option<u16>,
    /// Only the target's packets are affected.
    pub(crate) is_one_way: bool,
}

/// A fault of all brokers that only an administrator can cure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disaster {
    Restore {
        /// Connectors renew their certificates after the backup.
        is_renewed: bool,
    },
    RestoreFromS3,
    RollBack,
    ClockAhead,
}

/// The part of a data directory that is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Damaged {
    Log,
    State,
    Audit,
}

impl Action {
    /// Its key in a file.
    pub(crate) fn key(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Freeze => "freeze",
            Self::PowerOff => "power_off",
            Self::Restart => "restart",
            Self::Upgrade => "upgrade",
            Self::Destroy => "destroy",
            Self::Corrupt(_) => "corrupt",
            Self::FillDisk => "fill_disk",
            Self::StallDisk => "stall_disk",
            Self::SlowDisk(_) => "slow_disk",
            Self::Overload => "overload",
            Self::Move => "move",
            Self::Cut(_) => "cut",
            Self::Block => "block",
            Self::Mute => "mute",
            Self::Degrade(_) => "degrade",
            Self::FreezeApp => "freeze_app",
            Self::DegradeApp(_) => "degrade_app",
            Self::Apply(_) => "apply",
            Self::Disaster(Disaster::Restore { .. }) => "restore",
            Self::Disaster(Disaster::RestoreFromS3) => "restore_from_s3",
            Self::Disaster(Disaster::RollBack) => "roll_back",
            Self::Disaster(Disaster::ClockAhead) => "clock_ahead",
            Self::RotateCa => "rotate_ca",
            Self::Random(_) => "random",
        }
    }

    /// Returns true if it hits the links between two sides, not machines.
    pub(crate) fn is_of_links(self) -> bool {
        matches!(self, Self::Cut(_) | Self::Block | Self::Mute | Self::Degrade(_))
    }

    pub(crate) fn is_disaster(self) -> bool {
        matches!(self, Self::Disaster(_))
    }

    /// The kinds of machine that it can hit, and how to say that.
    fn hits(self) -> (&'static [Kind], &'static str) {
        use Kind::{Broker, Connector, Laptop, Receiver};
        match self {
            Self::Kill | Self::PowerOff => (&[Broker, Connector, Receiver], "brokers, connectors and the receiver"),
            Self::Freeze | Self::Restart | Self::Upgrade => (&[Broker, Connector], "brokers and connectors"),
            Self::Destroy
            | Self::Corrupt(_)
            | Self::FillDisk
            | Self::StallDisk
            | Self::SlowDisk(_)
            | Self::Overload => (&[Broker], "brokers"),
            Self::FreezeApp | Self::DegradeApp(_) => (&[Connector], "connectors"),
            Self::Move => (&[Laptop], "laptops"),
            _ => (&[Broker, Connector, Laptop, Receiver], "some of the machines: `others` belongs after `from`"),
        }
    }
}

impl Scenario {
    /// Reads a scenario, and checks that the deployment has the machines that it names.
    pub fn parse(file: &str, text: &str, deployment: &Deployment) -> Result<Self, Mistake> {
        let source = Source { file, text };
        let scenario: Self = source.parse()?;
        if !(1..=FAULTS_MAX).contains(&scenario.faults.len()) {
            return Err(source.mistake("faults", format!("`faults` needs 1 to {FAULTS_MAX} entries")));
        }
        scenario.check(&scenario.deployment(deployment)).map_err(|(word, what)| source.mistake(&word, what))?;
        Ok(scenario)
    }

    /// Returns true if it needs the binary of an earlier build.
    pub fn needs_released(&self) -> bool {
        self.released.is_some()
    }

    /// Names a program that it needs and this machine lacks.
    pub fn missing_program(&self) -> Option<&'static str> {
        if self.ssh && crate::lab::OpenSsh::find().is_none() {
            return Some("OpenSSH: install `ssh`, `ssh-keygen` and `sshd`, or set `SSHD` to the server's path");
        }
        let needs_s3 =
            self.faults.iter().any(|fault| matches!(fault.action, Action::Disaster(Disaster::RestoreFromS3)));
        if needs_s3 && crate::lab::object_store::find().is_none() {
            return Some("SeaweedFS: install `weed`, or set `WEED` to its path");
        }
        let shifts_clocks = self.faults.iter().any(|fault| {
            matches!(fault.action, Action::Disaster(Disaster::ClockAhead | Disaster::Restore { is_renewed: true }))
        });
        (shifts_clocks && crate::lab::libfaketime().is_none())
            .then_some("libfaketime: install it, or set `LIBFAKETIME` to the path of `libfaketimeMT.so.1`")
    }

    /// The part of a deployment that it runs on.
    pub(crate) fn deployment(&self, whole: &Deployment) -> Deployment {
        let mut deployment = whole.clone();
        if self.single_broker {
            deployment.machines.drain(1..whole.of_kind(Kind::Broker).len());
        }
        deployment
    }

    /// **Errors** a word near the mistake, and what is wrong.
    fn check(&self, deployment: &Deployment) -> Result<(), (String, String)> {
        if self.deactivate_once_at.is_some() && !(self.ssh && self.disable_users && self.offline_for.is_some()) {
            let what = "`deactivate_once_at` needs `ssh`, `disable_users` and `offline_for`";
            return Err(("deactivate_once_at".to_owned(), what.to_owned()));
        }
        let roles = Roles::first(deployment);
        let resolve = |target: &Target| {
            target.resolve(deployment, roles).map_err(|word| {
                let what = match ROLES.contains(&&*word) {
                    true => format!("the deployment has too few voters for `{word}`"),
                    false => format!(
                        "`{word}` is not a machine or region of the deployment, nor one of {}",
                        ROLES.join(", ")
                    ),
                };
                (word, what)
            })
        };
        let released = self.released.as_ref().map(resolve).transpose()?.unwrap_or_default();
        for Fault { action, target, from, .. } in &self.faults {
            let (hit, other_side) = (resolve(target)?, resolve(from)?);
            let wrong = |what: String| Err((action.key().to_owned(), what));
            if (action.is_disaster() || *action == Action::RotateCa) && hit != deployment.of_kind(Kind::Broker) {
                return wrong(format!("`{}` works only on all `brokers`", action.key()));
            }
            if action.is_disaster() && (self.faults.len() > 1 || self.needs_released()) {
                return wrong(format!("`{}` cannot be combined with other faults or `released`", action.key()));
            }
            if action.is_disaster() && self.disable_users {
                return wrong(format!("`{}` cannot be combined with `disable_users`", action.key()));
            }
            let (kinds, in_words) = action.hits();
            if hit.iter().any(|machine| !kinds.contains(&deployment.machines[*machine].kind)) {
                return wrong(format!("`{}` works only on {in_words}", action.key()));
            }
            if action.is_of_links() && hit.len() == 1 && hit == other_side {
                return wrong("both sides are the same machine".to_owned());
            }
            if *action == Action::Upgrade && !hit.is_subset(&released) {
                return wrong(
                    "`upgrade` needs machines that start with an earlier build: add them to `released`".to_owned(),
                );
            }
        }
        Ok(())
    }
}

impl Roles {
    /// The roles when a deployment has just started.
    pub(crate) fn first(deployment: &Deployment) -> Self {
        let first = |kind| deployment.of_kind(kind).pop_first().expect("a deployment has machines of every kind");
        let follower = deployment.with(|it| it.kind == Kind::Broker && !it.is_learner).into_iter().nth(1);
        Self { leader: 0, follower, connector: first(Kind::Connector), laptop: first(Kind::Laptop) }
    }
}

/// A fault as it is written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    kill: Option<Target>,
    freeze: Option<Target>,
    power_off: Option<Target>,
    restart: Option<Target>,
    upgrade: Option<Target>,
    destroy: Option<Target>,
    corrupt: Option<Target>,
    fill_disk: Option<Target>,
    stall_disk: Option<Target>,
    slow_disk: Option<Target>,
    overload: Option<Target>,
    r#move: Option<Target>,
    cut: Option<Target>,
    block: Option<Target>,
    mute: Option<Target>,
    degrade: Option<Target>,
    freeze_app: Option<Target>,
    degrade_app: Option<Target>,
    restore: Option<Target>,
    restore_from_s3: Option<Target>,
    roll_back: Option<Target>,
    clock_ahead: Option<Target>,
    rotate_ca: Option<Target>,
    apply: Option<Size>,
    random: Option<usize>,
    from: Option<Target>,
    r#for: Option<Time>,
    at: Option<Time>,
    every: Option<Time>,
    loss: Option<Percent>,
    delay: Option<Time>,
    round_trip: Option<Time>,
    bandwidth: Option<Bandwidth>,
    mtu: Option<u16>,
    one_way: Option<bool>,
    sync: Option<Time>,
    file: Option<Damaged>,
    renewed: Option<bool>,
}

struct Percent(u8);

impl<'de> Deserialize<'de> for Percent {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        yaml::scalar(deserializer, |text| match text.strip_suffix('%').map(|number| number.trim().parse()) {
            Some(Ok(percent @ 1..100)) => Ok(Self(percent)),
            _ => Err(format!("`{text}` is not a percentage from `1%` to `99%`")),
        })
    }
}

/// Bytes.
struct Size(u64);

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        yaml::scalar(deserializer, |text| match yaml::quantity(text, &[("KB", 1_000), ("MB", 1_000_000)]) {
            Some(bytes @ 1..=100_000_000) => Ok(Self(bytes)),
            _ => Err(format!("`{text}` is not a size from `1KB` to `100MB`")),
        })
    }
}

/// Bits per second.
struct Bandwidth(u64);

impl<'de> Deserialize<'de> for Bandwidth {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        yaml::scalar(deserializer, |text| match yaml::quantity(text, &[("kbit/s", 1_000), ("Mbit/s", 1_000_000)]) {
            Some(bits_per_s @ 64_000..=100_000_000) => Ok(Self(bits_per_s)),
            _ => Err(format!("`{text}` is not a bandwidth from `64kbit/s` to `100Mbit/s`")),
        })
    }
}

impl<'de> Deserialize<'de> for Fault {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        yaml::mapping::<D, Written, Self>(deserializer, "a fault, such as `kill: leader`")
    }
}

impl TryFrom<Written> for Fault {
    type Error = String;

    fn try_from(it: Written) -> Result<Self, String> {
        let or_zero = |time: Option<Time>| time.map_or(Duration::ZERO, |time| time.0);
        let degrade = Action::Degrade(Degradation {
            loss_percent: it.loss.as_ref().map_or(0, |loss| loss.0),
            delay: or_zero(it.delay),
            round_trip: or_zero(it.round_trip),
            bits_per_s: it.bandwidth.as_ref().map(|bandwidth| bandwidth.0),
            mtu: it.mtu,
            is_one_way: it.one_way == Some(true),
        });
        let actions = [
            (Action::Kill, it.kill),
            (Action::Freeze, it.freeze),
            (Action::PowerOff, it.power_off),
            (Action::Restart, it.restart),
            (Action::Upgrade, it.upgrade),
            (Action::Destroy, it.destroy),
            (Action::Corrupt(it.file.unwrap_or(Damaged::Log)), it.corrupt),
            (Action::FillDisk, it.fill_disk),
            (Action::StallDisk, it.stall_disk),
            (Action::SlowDisk(or_zero(it.sync)), it.slow_disk),
            (Action::Overload, it.overload),
            (Action::Move, it.r#move),
            (Action::Cut(it.every.map(|every| every.0)), it.cut),
            (Action::Block, it.block),
            (Action::Mute, it.mute),
            (degrade, it.degrade),
            (Action::FreezeApp, it.freeze_app),
            (Action::DegradeApp(it.mtu.unwrap_or(0)), it.degrade_app),
            (Action::RotateCa, it.rotate_ca),
            (Action::Disaster(Disaster::Restore { is_renewed: it.renewed == Some(true) }), it.restore),
            (Action::Disaster(Disaster::RestoreFromS3), it.restore_from_s3),
            (Action::Disaster(Disaster::RollBack), it.roll_back),
            (Action::Disaster(Disaster::ClockAhead), it.clock_ahead),
            (Action::Apply(it.apply.as_ref().map_or(0, |size| size.0)), it.apply.map(|_| Target::of("brokers"))),
            (Action::Random(it.random.unwrap_or(0)), it.random.map(|_| Target::of("brokers"))),
        ];
        let keys = actions.each_ref().map(|(action, _)| action.key()).join(", ");
        let mut given = actions.into_iter().filter_map(|(action, target)| Some((action, target?)));
        let (Some((action, target)), None) = (given.next(), given.next()) else {
            return Err(format!("a fault needs exactly one of {keys}"));
        };
        let is_degrade = matches!(action, Action::Degrade(_));
        for (field, is_given, applies) in [
            ("from", it.from.is_some(), action.is_of_links()),
            ("every", it.every.is_some(), matches!(action, Action::Cut(_))),
            ("loss", it.loss.is_some(), is_degrade),
            ("delay", it.delay.is_some(), is_degrade),
            ("round_trip", it.round_trip.is_some(), is_degrade),
            ("bandwidth", it.bandwidth.is_some(), is_degrade),
            ("mtu", it.mtu.is_some(), is_degrade || matches!(action, Action::DegradeApp(_))),
            ("one_way", it.one_way.is_some(), is_degrade),
            ("sync", it.sync.is_some(), matches!(action, Action::SlowDisk(_))),
            ("file", it.file.is_some(), matches!(action, Action::Corrupt(_))),
            ("renewed", it.renewed.is_some(), matches!(action, Action::Disaster(Disaster::Restore { .. }))),
            ("for", it.r#for.is_some(), !matches!(action, Action::Restart | Action::Upgrade | Action::Apply(_))),
        ] {
            if is_given && !applies {
                return Err(format!("`{field}` does not apply to `{}`", action.key()));
            }
        }
        match action {
            Action::Degrade(degradation)
                if (Degradation { is_one_way: false, ..degradation }) == Degradation::default() =>
            {
                return Err("`degrade` needs `loss`, `delay`, `round_trip`, `bandwidth` or `mtu`".to_owned());
            }
            Action::Degrade(Degradation { mtu: Some(mtu), .. }) | Action::DegradeApp(mtu)
                if !MTU_BYTES.contains(&mtu) =>
            {
                return Err(format!("`mtu` must be from {} to {} bytes", MTU_BYTES.start(), MTU_BYTES.end()));
            }
            Action::SlowDisk(Duration::ZERO) => {
                return Err("`slow_disk` needs a time, such as `sync: 400ms`".to_owned());
            }
            Action::Cut(Some(every)) if every < FLAP_MIN => return Err("`every` must be at least 100ms".to_owned()),
            Action::Random(count) if !(1..=FAULTS_MAX).contains(&count) => {
                return Err(format!("`random` needs 1 to {FAULTS_MAX} faults"));
            }
            _ => {}
        }
        let from = it.from.unwrap_or_else(|| Target::of("others"));
        let lasts = it.r#for.map_or(DURATION_DEFAULT, |time| time.0);
        Ok(Self { action, target, from, at: it.at.map(|at| at.0), lasts })
    }
}
