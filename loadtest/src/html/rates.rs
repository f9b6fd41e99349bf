//! End-to-end p99 against throughput, as an SVG file of its own.

use std::fmt::Write as _;

use super::chart::{Axis, Scale};
use super::escape;
use crate::report::{brief, grouped};

const WIDTH: f64 = 720.0;
const HEIGHT: f64 = 380.0;
const LEFT: f64 = 64.0;
const RIGHT: f64 = 24.0;
const TOP: f64 = 76.0;
const BOTTOM: f64 = 56.0;
/// Between the ends of the x axis and the outermost points.
const INSET: f64 = 40.0;
const COLOURS: usize = 3;
/// The background is opaque, because the page's theme may differ from the colour scheme that the image sees.
const STYLE: &str = "\
svg{--ground:#fff;--text:#1f2328;--faint:#59636e;--rule:#d1d9e0;--c0:#c2570c;--c1:#1f66c1;--c2:#13805f}
@media (prefers-color-scheme:dark){\
svg{--ground:#0d1117;--text:#f0f6fc;--faint:#9198a1;--rule:#3d444d;--c0:#f0975a;--c1:#6ba8f5;--c2:#57c7a0}}
svg{font:13px system-ui,'Segoe UI','DejaVu Sans',sans-serif;color:var(--faint)}
text,circle{fill:currentColor}rect,.hollow{fill:var(--ground)}
path,circle{stroke:currentColor;stroke-width:2}path{fill:none}
.grid{stroke:var(--rule);stroke-width:1}.title{font-size:16px;font-weight:600;fill:var(--text)}
.value{paint-order:stroke;stroke:var(--ground);stroke-width:4}
.c0{color:var(--c0)}.c1{color:var(--c1)}.c2{color:var(--c2)}";

pub struct Curve {
    pub label: String,
    /// By ascending rate.
    pub points: Vec<Point>,
}

pub struct Point {
    /// Offered records per second.
    pub rate: f64,
    pub p99_ms: f64,
    pub is_sustained: bool,
}

/// Both axes are logarithmic. A rate that was not sustained is a hollow point off the line.
pub fn rate_chart(setup: &str, curves: &[Curve]) -> String {
    let points = || curves.iter().flat_map(|curve| &curve.points);
    let mut rates: Vec<f64> = points().map(|point| point.rate).collect();
    rates.sort_by(f64::total_cmp);
    rates.dedup();
    let to_x = |rate: f64| {
        let range = (rates[rates.len() - 1] / rates[0]).ln().max(1e-9);
        LEFT + INSET + (rate / rates[0]).ln() / range * (WIDTH - LEFT - RIGHT - 2.0 * INSET)
    };
    let axis = Axis::new(Scale::Log, points().map(|point| point.p99_ms));
    let to_y = |ms| HEIGHT - BOTTOM - axis.place(ms) * (HEIGHT - TOP - BOTTOM);

    let title = "End-to-end p99 latency in ms (log scale), lower is better";
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{HEIGHT}\" \
         viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\">\n<title>{title}</title>\n<style>{STYLE}</style>\n\
         <rect width=\"{WIDTH}\" height=\"{HEIGHT}\" rx=\"6\"/>\n"
    );
    out += &text("title", 16.0, 26.0, "start", title);
    for (value, label) in axis.ticks() {
        let (y, right) = (to_y(value), WIDTH - RIGHT);
        let _ = writeln!(out, "<path class=\"grid\" d=\"M{LEFT} {y:.1}H{right}\"/>");
        out += &text("", LEFT - 8.0, y + 4.0, "end", &label);
    }
    for rate in &rates {
        let label = grouped(*rate, 0);
        out += &text("", to_x(*rate), HEIGHT - 32.0, "middle", &label);
    }
    let caption = format!("Records per second. {setup}.");
    out += &text("", WIDTH / 2.0, HEIGHT - 10.0, "middle", &caption);
    let mut legend_x = 22.0;
    let mut legend = |label: &str, is_solid| {
        let entry =
            dot(legend_x, 46.0, is_solid) + &text("", legend_x + 10.0, 50.5, "start", label);
        legend_x += 36.0 + 7.5 * label.len() as f64;
        entry
    };
    for (number, curve) in curves.iter().enumerate() {
        let _ = writeln!(out, "<g class=\"c{}\">", number % COLOURS);
        out += &legend(&curve.label, true);
        let sustained = curve.points.iter().filter(|point| point.is_sustained);
        let path: Vec<String> = sustained
            .map(|point| format!("{:.1} {:.1}", to_x(point.rate), to_y(point.p99_ms)))
            .collect();
        if !path.is_empty() {
            let _ = writeln!(out, "<path d=\"M{}\"/>", path.join("L"));
        }
        for point in &curve.points {
            let (x, y) = (to_x(point.rate), to_y(point.p99_ms));
            let is_below = points().any(|p| p.rate == point.rate && p.p99_ms > point.p99_ms);
            let label_y = if is_below { y + 19.0 } else { y - 10.0 };
            out += &dot(x, y, point.is_sustained);
            out += &text("value", x, label_y, "middle", &brief(point.p99_ms));
        }
        out += "</g>\n";
    }
    if points().any(|point| !point.is_sustained) {
        out += &legend("rate not sustained", false);
    }
    out + "</svg>\n"
}

fn dot(x: f64, y: f64, is_solid: bool) -> String {
    let class = if is_solid { "" } else { " class=\"hollow\"" };
    format!("<circle{class} cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"4\"/>\n")
}

fn text(class: &str, x: f64, y: f64, anchor: &str, text: &str) -> String {
    let text = escape(text);
    format!(
        "<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{text}</text>\n"
    )
}
