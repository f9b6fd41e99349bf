//! One line chart as SVG. Colours and fonts are the page's.

use std::fmt::Write as _;

use super::escape;

const WIDTH: f64 = 360.0;
const HEIGHT: f64 = 220.0;
/// Room for the axes' numbers, the title and the legend.
const LEFT: f64 = 42.0;
const RIGHT: f64 = 10.0;
const TOP: f64 = 44.0;
const BOTTOM: f64 = 24.0;
const TICKS: f64 = 4.0;
/// As many as the page's style has.
const COLOURS: usize = 6;

#[derive(Clone, Copy, PartialEq)]
pub enum Scale {
    /// From zero.
    Linear,
    /// The same, for time.
    Seconds,
    Log,
    /// Quantiles: half, nine tenths, 99 hundredths, each as far from the next.
    Nines,
}

pub struct Line {
    /// Empty: it has none in the legend.
    pub label: String,
    pub colour: usize,
    /// Of the other run.
    pub other: bool,
    /// A y of NaN is a gap in the line.
    pub points: Vec<(f64, f64)>,
}

/// An interval in which no record was acknowledged or read.
pub struct Stall {
    pub from: f64,
    pub to: f64,
    /// Of the line that it belongs to; `None` if it belongs to all.
    pub colour: Option<usize>,
}

pub struct Chart {
    pub title: String,
    pub unit: &'static str,
    pub lines: Vec<Line>,
    pub stalls: Vec<Stall>,
    pub x: Scale,
    pub y: Scale,
}

/// A range of values laid on a length.
pub struct Axis {
    scale: Scale,
    least: f64,
    most: f64,
}

impl Axis {
    pub fn new(scale: Scale, values: impl Iterator<Item = f64> + Clone) -> Axis {
        let most = values.clone().fold(0.0, f64::max);
        let (least, most) = match scale {
            Scale::Linear => (0.0, step(most) * (most / step(most)).ceil()),
            Scale::Seconds => (0.0, most),
            Scale::Nines => (0.0, 5.0),
            Scale::Log => {
                let least = values.filter(|value| *value > 0.0).fold(most, f64::min);
                let (least, most) = (
                    least.max(1e-3).log10().floor(),
                    most.max(1e-3).log10().ceil(),
                );
                (least, most.max(least + 1.0))
            }
        };
        Axis { scale, least, most }
    }

    /// Between 0 and 1.
    pub fn place(&self, value: f64) -> f64 {
        let value = match self.scale {
            Scale::Linear | Scale::Seconds => value,
            Scale::Log => value.max(1e-3).log10(),
            Scale::Nines => -(1.0 - value).log10(),
        };
        ((value - self.least) / (self.most - self.least).max(1e-9)).clamp(0.0, 1.0)
    }

    pub fn ticks(&self) -> Vec<(f64, String)> {
        match self.scale {
            Scale::Linear | Scale::Seconds => {
                let step = step(self.most);
                let count = (self.most / step + 1e-6) as usize;
                let ticks = (0..=count).map(|i| i as f64 * step);
                ticks.map(|value| (value, number(value))).collect()
            }
            Scale::Log => {
                let ticks = (self.least as i32..=self.most as i32).map(|power| 10f64.powi(power));
                ticks.map(|value| (value, number(value))).collect()
            }
            Scale::Nines => [0.5, 0.9, 0.99, 0.999, 0.9999]
                .map(|quantile| (quantile, format!("{}%", number(quantile * 100.0))))
                .to_vec(),
        }
    }
}

/// 1, 2 or 5 times a power of ten: about `TICKS` of them reach `most`.
fn step(most: f64) -> f64 {
    let rough = most.max(1e-3) / TICKS;
    let power = 10f64.powf(rough.log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0].map(|factor| factor * power);
    steps
        .into_iter()
        .find(|step| *step >= rough * 0.999)
        .unwrap_or(10.0 * power)
}

/// Without needless digits; thousands as k.
fn number(value: f64) -> String {
    if value >= 10_000.0 {
        return format!("{}k", number(value / 1000.0));
    }
    let text = format!("{value:.3}");
    text.trim_end_matches('0').trim_end_matches('.').to_string()
}

impl Chart {
    /// Nothing, if no line has two points.
    pub fn svg(mut self) -> Option<String> {
        self.lines.retain(|line| line.points.len() > 1);
        if self
            .lines
            .iter()
            .all(|line| line.points.iter().all(|(_, y)| *y == 0.0 || y.is_nan()))
        {
            return None;
        }
        let points = || {
            self.lines
                .iter()
                .flat_map(|line| line.points.iter().copied())
        };
        let x = Axis::new(self.x, points().map(|(x, _)| x));
        let y = Axis::new(self.y, points().map(|(_, y)| y));
        let to_x = |value| LEFT + x.place(value) * (WIDTH - LEFT - RIGHT);
        let to_y = |value| HEIGHT - BOTTOM - y.place(value) * (HEIGHT - TOP - BOTTOM);

        let title = escape(&self.title);
        let mut out = format!(
            "<figure><svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\" aria-label=\"{title}\">\
             <text class=\"title\" x=\"4\" y=\"14\">{title}, {}</text>",
            self.unit
        );
        for (value, label) in y.ticks() {
            let at = to_y(value);
            let (right, below) = (WIDTH - RIGHT, at + 3.5);
            let _ = write!(
                out,
                "<path class=\"grid\" d=\"M{LEFT} {at:.1}H{right}\"/>\
                 <text x=\"{}\" y=\"{below:.1}\" text-anchor=\"end\">{label}</text>",
                LEFT - 5.0
            );
        }
        let unit = if self.x == Scale::Seconds { " s" } else { "" };
        for (value, label) in x.ticks() {
            let (at, below) = (to_x(value), HEIGHT - 8.0);
            let _ = write!(
                out,
                "<text x=\"{at:.1}\" y=\"{below}\" text-anchor=\"middle\">{label}{unit}</text>"
            );
        }
        for stall in &self.stalls {
            let colour = stall.colour.map(|colour| format!(" s{}", colour % COLOURS));
            let (left, right) = (to_x(stall.from), to_x(stall.to));
            let _ = write!(
                out,
                "<path class=\"stall{}\" d=\"M{left:.1} {TOP}H{right:.1}V{}H{left:.1}\"/>",
                colour.unwrap_or_default(),
                HEIGHT - BOTTOM
            );
        }
        let mut legend_x = 4.0;
        for line in &self.lines {
            let class = format!(
                "c{}{}",
                line.colour % COLOURS,
                if line.other { " other" } else { "" }
            );
            let mut path = String::new();
            for piece in line.points.split(|(_, y)| y.is_nan()) {
                for (i, (x, y)) in piece.iter().enumerate() {
                    // `h0` makes a lone point visible.
                    let (command, dot) = if i == 0 { ("M", "h0") } else { ("L", "") };
                    let _ = write!(path, "{command}{:.1} {:.1}{dot}", to_x(*x), to_y(*y));
                }
            }
            let _ = write!(out, "<path class=\"line {class}\" d=\"{path}\"/>");
            if !line.label.is_empty() && self.lines.len() > 1 {
                let (dash, text) = (legend_x + 12.0, legend_x + 16.0);
                let _ = write!(
                    out,
                    "<path class=\"line {class}\" d=\"M{legend_x} 27H{dash}\"/>\
                     <text x=\"{text}\" y=\"31\">{}</text>",
                    escape(&line.label)
                );
                legend_x = text + line.label.len() as f64 * 6.0 + 12.0;
            }
        }
        if !self.stalls.is_empty() {
            let _ = write!(
                out,
                "<path class=\"stall\" d=\"M{legend_x} 22h12v10h-12\"/><text x=\"{}\" y=\"31\">stall</text>",
                legend_x + 16.0
            );
            legend_x += 52.0;
        }
        if self.lines.iter().any(|line| line.other) {
            let _ = write!(
                out,
                "<path class=\"line other\" d=\"M{legend_x} 27H{}\"/><text x=\"{}\" y=\"31\">other run</text>",
                legend_x + 12.0,
                legend_x + 16.0
            );
        }
        Some(out + "</svg></figure>\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(scale: Scale, values: &[f64]) -> Vec<String> {
        let axis = Axis::new(scale, values.iter().copied());
        axis.ticks().into_iter().map(|(_, label)| label).collect()
    }

    #[test]
    fn ticks_are_round() {
        assert_eq!(
            labels(Scale::Linear, &[37.0, 3.0]),
            ["0", "10", "20", "30", "40"]
        );
        assert_eq!(labels(Scale::Linear, &[0.9]), ["0", "0.5", "1"]);
        assert_eq!(labels(Scale::Seconds, &[19.8]), ["0", "5", "10", "15"]);
        assert_eq!(
            labels(Scale::Log, &[0.4, 250.0]),
            ["0.1", "1", "10", "100", "1000"]
        );
        assert_eq!(labels(Scale::Log, &[0.0]), ["0.001", "0.01"]);
        assert_eq!(labels(Scale::Linear, &[52_000.0])[1], "20k");
    }

    #[test]
    fn quantiles_are_spread_by_their_nines() {
        let axis = Axis::new(Scale::Nines, [0.5].into_iter());
        let places = [0.0, 0.9, 0.99, 0.999].map(|quantile| axis.place(quantile));
        places
            .iter()
            .zip([0.0, 0.2, 0.4, 0.6])
            .for_each(|(place, wanted)| {
                assert!((place - wanted).abs() < 1e-6, "{places:?}");
            });
    }
}
