//! Finds room for the labels of a map, clear of its lines and of each other.

const CURVE_POINTS: u32 = 100;
/// Where a label can be, seen from its place; the first is preferred.
const SIDES: [Point; 8] =
    [(1.0, 0.0), (-1.0, 0.0), (0.0, 1.0), (0.0, -1.0), (1.0, 1.0), (-1.0, 1.0), (1.0, -1.0), (-1.0, -1.0)];

pub(super) type Point = (f64, f64);

#[derive(Clone, Copy, Default)]
pub(super) struct Rectangle {
    pub x: f64,
    pub y: f64,
    pub width: f64,
    pub height: f64,
}

pub(super) struct Labels {
    view: Rectangle,
    drawn: Vec<Point>,
    placed: Vec<Rectangle>,
}

impl Labels {
    pub fn new(view: Rectangle, drawn: Vec<Point>) -> Self {
        Self { view, drawn, placed: Vec::new() }
    }

    /// Puts a label where it is in view and covers the least.
    pub fn place(&mut self, at: Point, gap: f64, (width, height): (f64, f64)) -> Rectangle {
        let beside = |(right, down): Point| Rectangle {
            x: at.0 - width / 2.0 + right * (gap + width / 2.0),
            y: at.1 - height / 2.0 + down * (gap + height / 2.0),
            width,
            height,
        };
        let cost = |label: &Rectangle| {
            let is_in_view =
                self.view.contains((label.x, label.y)) && self.view.contains((label.x + width, label.y + height));
            let labels = self.placed.iter().filter(|other| other.overlaps(label)).count();
            (!is_in_view, labels, self.drawn.iter().filter(|point| label.contains(**point)).count())
        };
        let best = SIDES.map(beside).into_iter().min_by_key(cost).expect("there are eight sides");
        self.placed.push(best);
        best
    }
}

/// Points along a quadratic Bézier curve.
pub(super) fn curve(from: Point, control: Point, to: Point) -> Vec<Point> {
    let point = |step| {
        let t = f64::from(step) / f64::from(CURVE_POINTS);
        let mix = |a: f64, b: f64, c: f64| (1.0 - t).powi(2) * a + 2.0 * (1.0 - t) * t * b + t * t * c;
        (mix(from.0, control.0, to.0), mix(from.1, control.1, to.1))
    };
    (0..=CURVE_POINTS).map(point).collect()
}

impl Rectangle {
    fn contains(&self, (x, y): Point) -> bool {
        self.overlaps(&Self { x, y, width: 0.0, height: 0.0 })
    }

    fn overlaps(&self, other: &Self) -> bool {
        let reaches = |one: &Self, other: &Self| one.x + one.width >= other.x && one.y + one.height >= other.y;
        reaches(self, other) && reaches(other, self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_avoid_lines_the_edge_and_each_other() {
        let view = Rectangle { x: 0.0, y: 0.0, width: 400.0, height: 200.0 };
        let mut labels = Labels::new(view, curve((50.0, 100.0), (200.0, 100.0), (350.0, 100.0)));
        let placed = [(); 2].map(|()| labels.place((50.0, 100.0), 5.0, (80.0, 20.0)));
        assert_eq!(placed.map(|label| (label.x, label.y)), [(10.0, 105.0), (10.0, 75.0)]);
    }
}
