//! Draws charts for `docs/benchmarks`. A benchmark redraws its chart from the results that it has just printed.
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use plotters::coord::Shift;
use plotters::prelude::*;

/// One bar chart.
#[derive(Debug)]
pub struct Panel {
    /// What all bars have in common.
    pub title: String,
    /// The label and the value of each bar. The first bar is highlighted.
    pub bars: Vec<(String, f64)>,
}

/// Draws the panels side by side on one scale, and returns the SVG text. Each bar shows its value with the unit.
///
/// # Errors
/// Fails if the panels do not fit the image.
pub fn bars(title: &str, unit: &str, panels: &[Panel]) -> Result<String> {
    let highest = panels.iter().flat_map(|panel| &panel.bars).map(|(_, value)| *value).fold(0.0, f64::max);
    let mut svg = String::new();
    let image = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
    image.fill(&WHITE)?;
    for (area, panel) in image.titled(title, (FONT, 20))?.split_evenly((1, panels.len())).iter().zip(panels) {
        // The space above the highest bar is for its value.
        draw_panel(area, panel, unit, highest * 1.12)?;
    }
    image.present()?;
    drop(image);
    Ok(svg)
}

fn draw_panel(area: &DrawingArea<SVGBackend<'_>, Shift>, panel: &Panel, unit: &str, top: f64) -> Result<()> {
    let mut builder = ChartBuilder::on(area);
    builder.caption(&panel.title, (FONT, 17)).margin(14).x_label_area_size(24);
    let mut chart = builder.build_cartesian_2d((0..panel.bars.len() - 1).into_segmented(), 0.0..top)?;
    let label = |position: &SegmentValue<usize>| match position {
        SegmentValue::CenterOf(index) => panel.bars[*index].0.clone(),
        SegmentValue::Exact(_) | SegmentValue::Last => String::new(),
    };
    chart.configure_mesh().disable_mesh().x_label_formatter(&label).label_style((FONT, 16)).draw()?;
    for (index, (_, value)) in panel.bars.iter().enumerate() {
        let colour = if index == 0 { HIGHLIGHT } else { GREY };
        let bar = Histogram::vertical(&chart).style(colour.filled()).margin(10).data([(index, *value)]);
        chart.draw_series(bar)?;
        let decimals = if *value < 1.0 { 2 } else { 1 };
        let text = Text::new(format!("{value:.decimals$} {unit}"), (-18, -16), (FONT, 16));
        chart.draw_series([EmptyElement::at((SegmentValue::CenterOf(index), *value)) + text])?;
    }
    Ok(())
}

/// Replaces a chart of the manual, and prints its path.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn publish(name: &str, svg: &str) -> Result<()> {
    let file: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/benchmarks").join(name);
    std::fs::write(&file, svg).with_context(|| file.display().to_string())?;
    println!("chart: {}", file.canonicalize()?.display());
    Ok(())
}

const SIZE: (u32, u32) = (760, 300);
const FONT: &str = "sans-serif";
const HIGHLIGHT: RGBColor = RGBColor(0x1f, 0x6f, 0xb2);
const GREY: RGBColor = RGBColor(0xa8, 0xb0, 0xb8);

#[cfg(test)]
mod tests {
    use super::*;

    /// The heights of the rectangles with this colour.
    fn heights(svg: &str, colour: &str) -> Vec<f64> {
        let rectangles = svg.lines().filter(|line| line.starts_with("<rect") && line.contains(colour));
        rectangles
            .filter_map(|line| line.split("height=\"").nth(1)?.split('"').next()?.parse().ok())
            .collect()
    }

    #[test]
    fn all_panels_share_one_scale_that_starts_at_zero() {
        let panel = |ours: f64, theirs: f64| Panel {
            title: "a link".to_owned(),
            bars: vec![("DWCP".to_owned(), ours), ("<other>".to_owned(), theirs)],
        };
        let svg = bars("Time", "s", &[panel(2.0, 4.0), panel(8.0, 16.0)]).unwrap();
        let ours = heights(&svg, "#1F6FB2");
        let theirs = heights(&svg, "#A8B0B8");
        for (height, value) in [(ours[0], 2.0), (theirs[0], 4.0), (ours[1], 8.0)] {
            assert!((height / theirs[1] - value / 16.0).abs() < 0.01, "{svg}");
        }
        assert!(svg.contains("16.0 s") && svg.contains("&lt;other&gt;"), "{svg}");
    }
}
