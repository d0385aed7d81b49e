//! Activity as bar charts in SVG. Widths are in per cent, so that text keeps its size on every screen.

use askama::Template;
use askama::filters::HtmlSafe;
use selvedge_api::activity::{Activity, ActivityQuery, Period, Step};
use selvedge_broker_web::api::activity;
use selvedge_broker_web::ask::{Ask, Refused};
use selvedge_domain::words::span;

use crate::frame::{count, link};

/// Height of the tallest bar, in pixels. The template draws the axis below it.
const BAR_PX: f64 = 56.0;
/// So that one denial among thousands can be seen.
const BAR_PX_MIN: f64 = 1.5;
const HOUR_MS: u64 = 3_600_000;
const ZONE_OFFSET_MS_MAX: u64 = 14 * HOUR_MS;

/// Four charts over the same period.
#[derive(Template)]
#[template(path = "console/chart.html")]
pub(super) struct Charts {
    pub activity: Activity,
    pub query: ActivityQuery,
    /// One below the other, on a page of their own.
    pub is_large: bool,
}

impl HtmlSafe for Charts {}

struct Panel {
    name: &'static str,
    class: &'static str,
    /// The figure for the whole period.
    total: String,
    /// What the tallest bar stands for.
    scale: String,
    bars: Vec<Bar>,
}

struct Bar {
    x: f64,
    height: f64,
    /// Height of a paler bar behind it.
    behind: f64,
    title: String,
}

struct Tick {
    x: f64,
    is_outside: bool,
    /// Date and time without a zone.
    civil_time: String,
    label: String,
}

/// The changes, or the incidents, of one step.
struct Pin {
    x: f64,
    is_incident: bool,
    title: String,
}

impl Charts {
    pub async fn of(ask: &Ask, query: ActivityQuery) -> Result<Self, Refused> {
        Ok(Self { activity: activity::of(ask, &query).await?, query, is_large: false })
    }

    /// Address and label of each period, and whether it is shown.
    fn periods(&self) -> [(String, &'static str, bool); 3] {
        [(Period::Day, "Day"), (Period::Week, "Week"), (Period::Month, "Month")].map(|(period, label)| {
            let query = [self.query.subjects(), vec![("period", period.name())]].concat();
            (link("/console/activity", &query), label, period == self.query.period)
        })
    }

    fn panels(&self) -> [Panel; 4] {
        let Step { setup_p50_us, setup_p95_us, .. } = self.activity.total;
        let (highest, bars) = self.bars(|it| {
            let title = format!("median {}, p95 {}", took(it.setup_p50_us), took(it.setup_p95_us));
            (it.setup_p50_us.unwrap_or(0), it.setup_p95_us.unwrap_or(0), title)
        });
        let setup = Panel {
            name: "Connection time",
            class: "setup",
            total: setup_p50_us
                .map_or_else(|| "no closed sessions yet".to_owned(), |us| format!("median {}", took(Some(us)))),
            scale: setup_p95_us.map(|_| format!("p95 up to {}", took(Some(highest)))).unwrap_or_default(),
            bars,
        };
        [
            self.counted("Sessions", "session", |it| it.sessions),
            self.counted("Denials", "denial", |it| it.denials),
            self.counted("Failures", "failure", |it| it.failures),
            setup,
        ]
    }

    fn counted(&self, name: &'static str, noun: &'static str, figure: fn(&Step) -> u64) -> Panel {
        let (highest, bars) = self.bars(|it| (figure(it), 0, count(figure(it) as usize, noun)));
        let scale = format!("up to {} in {}", grouped(highest), span(self.activity.step_ms));
        let total = grouped(figure(&self.activity.total));
        Panel { name, class: noun, total, scale: if highest == 0 { String::new() } else { scale }, bars }
    }

    /// The highest figure, and the bars. `figures` returns those of a step's bar and of the one behind it, and a text.
    fn bars(&self, figures: impl Fn(&Step) -> (u64, u64, String)) -> (u64, Vec<Bar>) {
        let all: Vec<_> = self.activity.steps.iter().map(|step| (step.from_ms, figures(step))).collect();
        let highest = all.iter().map(|(_, (own, behind, _))| *own.max(behind)).max().unwrap_or(0);
        let px =
            |figure: u64| if figure == 0 { 0.0 } else { (BAR_PX * figure as f64 / highest as f64).max(BAR_PX_MIN) };
        let bars = all.into_iter().filter(|(_, (own, ..))| *own > 0).map(|(from_ms, (own, behind, text))| Bar {
            x: self.x(from_ms),
            height: px(own),
            behind: px(behind),
            title: format!("{}: {text}", minute(&from_ms)),
        });
        (highest, bars.collect())
    }

    fn bar_width(&self) -> f64 {
        80.0 / self.activity.steps.len() as f64
    }

    fn span_ms(&self) -> u64 {
        self.activity.steps.len() as u64 * self.activity.step_ms
    }

    fn x(&self, at_ms: u64) -> f64 {
        100.0 * (at_ms as f64 - self.activity.total.from_ms as f64) / self.span_ms() as f64
    }

    /// The ticks of the time axis in UTC, and those that `times.js` may move into view in other zones.
    fn ticks(&self) -> Vec<Tick> {
        let (every_ms, format) = match self.query.period {
            Period::Day => (4 * HOUR_MS, "%H:%M"),
            Period::Week => (24 * HOUR_MS, "%a"),
            Period::Month => (120 * HOUR_MS, "%-d %b"),
        };
        let from_ms = self.activity.total.from_ms;
        let first = from_ms.saturating_sub(ZONE_OFFSET_MS_MAX).div_ceil(every_ms);
        let last = (from_ms + self.span_ms() + ZONE_OFFSET_MS_MAX) / every_ms;
        let tick = |at_ms: u64| Tick {
            x: self.x(at_ms),
            // There is no room for a label at the very end.
            is_outside: !(0.0..92.0).contains(&self.x(at_ms)),
            civil_time: formatted(at_ms, "%Y-%m-%dT%H:%M"),
            label: formatted(at_ms, format),
        };
        (first..=last).map(|number| tick(number * every_ms)).collect()
    }

    fn pins(&self) -> Vec<Pin> {
        let Activity { marks, step_ms, .. } = &self.activity;
        let pin = |marks: &[selvedge_api::activity::Mark]| Pin {
            x: self.x(marks[0].at_ms / step_ms * step_ms) + self.bar_width() / 2.0,
            is_incident: marks.iter().any(|mark| mark.incident),
            title: marks.iter().map(|mark| format!("{}: {}\n", minute(&mark.at_ms), mark.text)).collect(),
        };
        marks.chunk_by(|one, next| one.at_ms / step_ms == next.at_ms / step_ms).map(pin).collect()
    }
}

/// `2026-01-05T08:30Z`, which `times.js` shows in the viewer's time zone.
pub(super) fn minute(at_ms: &u64) -> String {
    formatted(*at_ms, "%Y-%m-%dT%H:%MZ")
}

fn formatted(at_ms: u64, format: &str) -> String {
    jiff::Timestamp::from_millisecond(at_ms as i64).map(|at| at.strftime(format).to_string()).unwrap_or_default()
}

/// A set-up time.
pub(super) fn took(us: Option<u64>) -> String {
    match us {
        None => String::new(),
        Some(us @ ..10_000) => format!("{:.1} ms", us as f64 / 1e3),
        Some(us) => format!("{} ms", grouped(us / 1_000)),
    }
}

/// `12,345`.
pub(super) fn grouped(number: u64) -> String {
    if number < 1_000 { number.to_string() } else { format!("{},{:03}", grouped(number / 1_000), number % 1_000) }
}
