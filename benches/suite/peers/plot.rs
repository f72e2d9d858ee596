//! Draws latency against load as SVG.

use std::fmt::Write;

const COLOURS: [&str; 3] = ["#0b6bcb", "#c2410c", "#15803d"];
/// The edges of the area with the curves.
const LEFT: f64 = 60.0;
const RIGHT: f64 = 520.0;
const TOP: f64 = 30.0;
const BOTTOM: f64 = 290.0;
/// The axis of the latency is logarithmic, over these powers of ten.
const DECADES: [f64; 5] = [0.1, 1.0, 10.0, 100.0, 1000.0];

/// A system's name, and its points: appends a second, and the p99 in milliseconds.
pub type Curve = (&'static str, Vec<(f64, f64)>);

/// The whole file.
pub fn svg(curves: &[Curve]) -> Result<String, std::fmt::Error> {
    let rates = || curves.iter().take(1).flat_map(|(_, points)| points).map(|(rate, _)| *rate);
    let rate_max = rates().fold(1.0, f64::max);
    let x = |rate: f64| LEFT + (RIGHT - LEFT) * rate / rate_max;
    let y = |ms: f64| BOTTOM - (BOTTOM - TOP) * (ms.log10() + 1.0).clamp(0.0, 4.0) / 4.0;

    let mut svg = String::new();
    writeln!(
        svg,
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 640 340" font-family="sans-serif" font-size="13">"#
    )?;
    writeln!(
        svg,
        r#"<rect width="640" height="340" fill="white"/><text x="10" y="16">p99 of an append, ms</text>"#
    )?;
    writeln!(svg, r#"<text x="290" y="330" text-anchor="middle">appends a second</text>"#)?;
    for ms in DECADES {
        writeln!(svg, r#"<path d="M{LEFT} {:.0}H{RIGHT}" stroke="lightgray"/>"#, y(ms))?;
        writeln!(svg, r#"<text x="52" y="{:.0}" text-anchor="end">{ms}</text>"#, y(ms) + 4.0)?;
    }
    for rate in rates() {
        writeln!(svg, r#"<text x="{:.0}" y="308" text-anchor="middle">{rate:.0}</text>"#, x(rate))?;
    }

    for (number, ((name, points), colour)) in curves.iter().zip(COLOURS).enumerate() {
        let points: Vec<_> =
            points.iter().map(|(rate, ms)| format!("{:.0},{:.0}", x(*rate), y(*ms))).collect();
        writeln!(
            svg,
            r#"<polyline points="{}" fill="none" stroke="{colour}" stroke-width="2"/>"#,
            points.join(" ")
        )?;
        writeln!(svg, r#"<text x="540" y="{}" fill="{colour}">{name}</text>"#, 50 + 20 * number)?;
    }
    Ok(svg + "</svg>\n")
}
