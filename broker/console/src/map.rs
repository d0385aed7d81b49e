//! A map of regions, brokers and connectors, and of the sessions between them.

use std::collections::BTreeMap;

use askama::Template;
use askama::filters::HtmlSafe;
use selvedge_api::config::ObjectList;
use selvedge_api::machines::{ConnectorList, ConnectorView};
use selvedge_api::sessions::{SessionList, SessionView};
use selvedge_broker_web::ask::Answers;
use selvedge_domain::rows::Broker;
use selvedge_domain::spec::Object;

use super::frame::count;
use super::map_labels::{Labels, Point, Rectangle, curve};
use super::visitor::Visitor;

/// Space around the outermost regions, and the least width of the section of the world that is shown.
const MARGIN: f64 = 90.0;
const WIDTH_MIN: f64 = 420.0;
/// Height for each unit of width, so that the map never changes its size.
const RATIO: f64 = 0.36;

/// The map, drawn as SVG.
#[derive(Default, Template)]
#[template(path = "console/map.html")]
pub(super) struct Map {
    view: String,
    places: Vec<Place>,
    ways: Vec<Way>,
    /// Size of a letter, in the map's units.
    letter: f64,
}

impl HtmlSafe for Map {}

struct Place {
    name: String,
    /// Brokers, connectors and sessions.
    what: String,
    x: f64,
    y: f64,
    radius: f64,
    label: Rectangle,
}

impl Place {
    /// How its label is aligned, and at which x: towards the place.
    fn anchor(&self) -> (&'static str, f64) {
        match self.label {
            Rectangle { x, .. } if x >= self.x => ("start", x),
            Rectangle { x, width, .. } if x + width <= self.x => ("end", x + width),
            _ => ("middle", self.x),
        }
    }
}

/// Sessions from one region to another.
struct Way {
    path: String,
    width: f64,
    points: Vec<Point>,
}

impl Map {
    /// Draws the sessions that brokers reported. Empty if nothing has a place.
    pub async fn new(visitor: &Visitor, sessions: &Answers<SessionList>) -> Self {
        let ask = &visitor.ask;
        let asked = tokio::try_join!(
            ask.own::<ObjectList>("/api/v1/objects?kind=Region"),
            ask.own::<ObjectList>("/api/v1/objects?kind=ConnectorGroup"),
            ask.own::<ConnectorList>("/api/v1/connectors"),
        );
        let Ok((regions, groups, connectors)) = asked else { return Self::default() };
        let brokers: Vec<Broker> =
            ask.context.cluster.state().rows::<Broker>().filter(|broker| !broker.removed).collect();
        let group_region: BTreeMap<String, String> = groups
            .objects
            .iter()
            .filter_map(|object| match object {
                Object::ConnectorGroup(group) => Some((group.name.clone(), group.region.clone())),
                _ => None,
            })
            .collect();
        let region_of = |connector: &ConnectorView| group_region.get(&connector.group).cloned().unwrap_or_default();
        let connector_region: BTreeMap<String, String> =
            connectors.connectors.iter().map(|one| (one.machine.id.clone(), region_of(one))).collect();
        let broker_region: BTreeMap<&str, &str> =
            brokers.iter().map(|broker| (broker.name.as_str(), broker.region.as_str())).collect();

        let (mut through, mut between) = (BTreeMap::<String, usize>::new(), BTreeMap::<(String, String), usize>::new());
        for (broker, SessionView { session, .. }) in sessions.rows() {
            let from = broker_region.get(broker).copied().unwrap_or_default().to_owned();
            *through.entry(from.clone()).or_default() += 1;
            if let Some(to) = session.connector.as_ref().and_then(|id| connector_region.get(id)) {
                *between.entry((from, to.clone())).or_default() += 1;
            }
        }
        let mut points = BTreeMap::new();
        let mut places = Vec::new();
        for object in regions.objects {
            let Object::Region(region) = object else { continue };
            let name = region.name;
            let (x, y) = projected(region.latitude, region.longitude);
            points.insert(name.clone(), (x, y));
            let here = through.get(&name).copied().unwrap_or_default();
            let online = connectors.connectors.iter().filter(|one| one.machine.up && region_of(one) == name).count();
            let own = brokers.iter().filter(|broker| broker.region == name).count();
            let parts = [(here, "session"), (own, "broker"), (online, "connector")];
            let parts: Vec<String> =
                parts.iter().filter(|(number, _)| *number > 0).map(|(n, what)| count(*n, what)).collect();
            places.push(Place {
                what: parts.join(", "),
                name,
                x,
                y,
                radius: 4.0 + (here as f64).sqrt().min(12.0),
                label: Rectangle::default(),
            });
        }
        if places.is_empty() {
            return Self::default();
        }
        let view = section(&places);
        let width = view.width;
        let way = |((from, to), number): (&(String, String), &usize)| {
            let (a, b) = (points.get(from)?, points.get(to)?);
            let bend = a.1.min(b.1) - (a.0 - b.0).abs() / 5.0;
            let path = format!("M{:.1} {:.1}Q{:.1} {bend:.1} {:.1} {:.1}", a.0, a.1, f64::midpoint(a.0, b.0), b.0, b.1);
            let points = curve(*a, (f64::midpoint(a.0, b.0), bend), *b);
            (from != to).then(|| Way { points, path, width: (1.0 + (*number as f64).log2()).min(5.0) * width / 800.0 })
        };
        let ways: Vec<Way> = between.iter().filter_map(way).collect();
        let scale = width / 800.0;
        let letter = 13.0 * scale;
        let taken = ways.iter().flat_map(|way| way.points.iter()).chain(points.values()).copied().collect();
        let mut labels = Labels::new(view, taken);
        for place in &mut places {
            place.radius *= scale;
            let letters = place.name.chars().count().max(place.what.len()) as f64;
            place.label =
                labels.place((place.x, place.y), place.radius + letter / 3.0, (letters * letter * 0.56, letter * 2.5));
        }
        let view = format!("{:.0} {:.0} {width:.0} {:.0}", view.x, view.y, view.height);
        Self { view, places, ways, letter }
    }

    /// The map in words.
    fn in_words(&self) -> String {
        let place = |place: &Place| match place.what.as_str() {
            "" => place.name.clone(),
            what => format!("{}: {what}", place.name),
        };
        self.places.iter().map(place).collect::<Vec<_>>().join("; ")
    }
}

/// The section of the world with all places.
fn section(places: &[Place]) -> Rectangle {
    let span = |values: &dyn Fn(&Place) -> f64| {
        places.iter().map(values).fold((f64::MAX, f64::MIN), |(low, high), value| (low.min(value), high.max(value)))
    };
    let ((left, right), (top, bottom)) = (span(&|place| place.x), span(&|place| place.y));
    let width = (right - left + 2.0 * MARGIN).max((bottom - top + MARGIN) / RATIO).max(WIDTH_MIN);
    let height = width * RATIO;
    let (x, y) = (f64::midpoint(left, right) - width / 2.0, f64::midpoint(top, bottom) - height / 2.0);
    Rectangle { x, y, width, height }
}

/// The Equal Earth projection (Šavrič, Patterson and Jenny 2018), in the units of the outline.
fn projected(latitude: f64, longitude: f64) -> (f64, f64) {
    const A: [f64; 4] = [1.340_264, -0.081_106, 0.000_893, 0.003_796];
    let (latitude, longitude) = (latitude.to_radians(), longitude.to_radians());
    let root = 3_f64.sqrt();
    let angle = (root / 2.0 * latitude.sin()).asin();
    let (square, sixth) = (angle.powi(2), angle.powi(6));
    let x = 2.0 * root * longitude * angle.cos()
        / (3.0 * (9.0 * A[3] * sixth * square + 7.0 * A[2] * sixth + 3.0 * A[1] * square + A[0]));
    let y = angle * (A[3] * sixth * square + A[2] * sixth + A[1] * square + A[0]);
    (500.0 + 184.73 * x, 225.0 - 184.73 * y)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cities_are_where_the_outline_has_them() {
        let near = |(x, y): (f64, f64), (wanted_x, wanted_y): (f64, f64)| (x - wanted_x).hypot(y - wanted_y) < 1.0;
        assert!(near(projected(50.11, 8.68), (519.9, 50.8)), "{:?}", projected(50.11, 8.68));
        assert!(near(projected(38.95, -77.45), (308.0, 85.2)), "{:?}", projected(38.95, -77.45));
        assert!(near(projected(1.35, 103.82), (788.3, 220.1)), "{:?}", projected(1.35, 103.82));
    }
}
