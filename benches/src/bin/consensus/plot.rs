//! Draws `docs/benchmarks/agreement.svg`: transactions ordered per CPU-second by batch size, with one line per replica
//! count. It uses CPU time instead of wall time, so that other load on the machine does not affect it.
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use super::client::WindowStats;
use super::row::Row;

/// Transactions per CPU-second, by replica count and then by batch size.
type Lines = BTreeMap<u16, BTreeMap<usize, f64>>;

/// Writes the plot of a table's rows and returns its path.
///
/// # Errors
/// Fails if the file cannot be written.
pub(super) fn write(measured: &[(Row, WindowStats)]) -> Result<PathBuf> {
    let mut lines = Lines::new();
    for (row, stats) in measured {
        let rate = stats.transactions as f64 / stats.cpu_s;
        lines.entry(row.replicas).or_default().insert(row.batch_bytes, rate);
    }
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/benchmarks/agreement.svg");
    std::fs::write(&file, draw(&lines)).with_context(|| file.display().to_string())?;
    Ok(file.canonicalize()?)
}

fn draw(lines: &Lines) -> String {
    let rates = || lines.values().flat_map(BTreeMap::values).copied();
    let sizes: Vec<usize> = {
        let mut sizes: Vec<usize> = lines.values().flat_map(BTreeMap::keys).copied().collect();
        sizes.sort_unstable();
        sizes.dedup();
        sizes
    };
    let step = step(rates().fold(1.0, f64::max));
    let steps = (rates().fold(1.0, f64::max) / step).ceil();
    let x = |size: usize| {
        let index = sizes.iter().position(|known| *known == size).unwrap_or(0) as f64;
        LEFT + WIDTH * (index + 0.5) / sizes.len().max(1) as f64
    };
    let y = |rate: f64| TOP + HEIGHT * (1.0 - rate / (step * steps));

    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 640 360\" font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"640\" height=\"360\" fill=\"white\"/>\n\
         <text x=\"{LEFT}\" y=\"20\">Bullshark, TLS, 512-byte transactions: how many a second of CPU time agrees on</text>\n"
    );
    for line in 0..=steps as u32 {
        let rate = step * f64::from(line);
        let (end, at) = (LEFT + WIDTH, y(rate));
        put(&mut svg, &format!("<path d=\"M{LEFT} {at:.1}H{end}\" stroke=\"#ddd\"/>"));
        put(
            &mut svg,
            &format!(
                "<text x=\"{:.0}\" y=\"{:.1}\" text-anchor=\"end\">{rate:.0}</text>",
                LEFT - 6.0,
                at + 4.0
            ),
        );
    }
    for size in &sizes {
        let (at, below) = (x(*size), TOP + HEIGHT + 18.0);
        put(
            &mut svg,
            &format!("<text x=\"{at:.1}\" y=\"{below}\" text-anchor=\"middle\">{} kB</text>", size / 1000),
        );
    }
    let middle = LEFT + WIDTH / 2.0;
    put(
        &mut svg,
        &format!(
            "<text x=\"{middle}\" y=\"350\" text-anchor=\"middle\">a batch closes at, or after 10 ms</text>"
        ),
    );
    for ((replicas, line), colour) in lines.iter().zip(COLOURS.iter().cycle()) {
        let points: Vec<_> =
            line.iter().map(|(size, rate)| format!("{:.1},{:.1}", x(*size), y(*rate))).collect();
        put(
            &mut svg,
            &format!(
                "<polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\"/>",
                points.join(" ")
            ),
        );
        if let Some((size, rate)) = line.last_key_value() {
            let (at, up) = (x(*size) + 8.0, y(*rate) + 4.0);
            put(
                &mut svg,
                &format!("<text x=\"{at:.1}\" y=\"{up:.1}\" fill=\"{colour}\">{replicas} replicas</text>"),
            );
        }
    }
    svg + "</svg>\n"
}

fn put(svg: &mut String, element: &str) {
    writeln!(svg, "{element}").expect("writing to a String cannot fail");
}

/// The grid spacing for values up to `highest`: 1, 2 or 5 times a power of ten, giving at most ten lines.
fn step(highest: f64) -> f64 {
    let power = 10_f64.powf(highest.log10().floor());
    [0.1, 0.2, 0.5, 1.0]
        .map(|part| part * power)
        .into_iter()
        .find(|step| highest / step <= 10.0)
        .unwrap_or(power)
}

const COLOURS: [&str; 4] = ["#1f6fb2", "#c2571a", "#2f8f4e", "#7d4fa8"];
const LEFT: f64 = 70.0;
const TOP: f64 = 40.0;
const WIDTH: f64 = 540.0;
const HEIGHT: f64 = 270.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_is_a_point_within_the_plot() {
        let line = |scale: f64| BTreeMap::from([(32_000, 10_000.0 * scale), (500_000, 97_000.0 * scale)]);
        let svg = draw(&Lines::from([(4, line(1.0)), (7, line(0.5))]));
        assert_eq!(svg.matches("<polyline").count(), 2);
        assert!(svg.contains("7 replicas") && svg.contains("500 kB") && svg.contains(">100000<"), "{svg}");
        let points = svg.split("points=\"").skip(1).filter_map(|rest| rest.split('"').next());
        for (x, y) in points.flat_map(|points| points.split(' ')).filter_map(|point| point.split_once(',')) {
            let (x, y): (f64, f64) = (x.parse().unwrap(), y.parse().unwrap());
            assert!((LEFT..LEFT + WIDTH).contains(&x) && (TOP..TOP + HEIGHT).contains(&y), "{x} {y}");
        }
    }

    #[test]
    fn steps_are_round() {
        assert_eq!([97.0, 100.0, 101.0, 230.0].map(step), [10.0, 10.0, 20.0, 50.0]);
    }
}
