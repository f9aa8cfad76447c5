//! Draws the charts of `docs/benchmarks`.
use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::*;

/// One bar chart.
#[derive(Debug)]
pub(crate) struct Panel {
    /// What all bars have in common.
    pub(crate) title: String,
    /// The label and the value of each bar. The first bar is highlighted.
    pub(crate) bars: Vec<(String, f64)>,
}

/// Draws the panels side by side on one scale, and returns the SVG text. Each bar shows its value with the unit.
pub(crate) fn bars(title: &str, unit: &str, panels: &[Panel]) -> Result<String> {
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

/// One line chart over time.
#[derive(Debug)]
pub(crate) struct Timeline {
    /// The quantity and its unit.
    pub(crate) title: String,
    /// The highest value on the axis. Higher values are drawn at the top.
    pub(crate) top: f64,
    /// The label of each line, and its points of seconds and value. The first is highlighted, and the third is a grey band.
    pub(crate) lines: Vec<(String, Vec<(f64, f64)>)>,
}

/// Draws the timelines one above the other, from 0 to `seconds`, and returns the SVG text.
pub(crate) fn timelines(seconds: f64, timelines: &[Timeline]) -> Result<String> {
    let mut svg = String::new();
    let size = (SIZE.0, TIMELINE_HEIGHT * timelines.len() as u32);
    let image = SVGBackend::with_string(&mut svg, size).into_drawing_area();
    image.fill(&WHITE)?;
    for (area, timeline) in image.split_evenly((timelines.len(), 1)).iter().zip(timelines) {
        let mut builder = ChartBuilder::on(area);
        builder.caption(&timeline.title, (FONT, 17)).margin(14).x_label_area_size(24).y_label_area_size(44);
        let mut chart = builder.build_cartesian_2d(0.0..seconds, 0.0..timeline.top)?;
        let mut mesh = chart.configure_mesh();
        mesh.disable_mesh().y_labels(5).label_style((FONT, 15));
        mesh.x_label_formatter(&|at_s| format!("{at_s} s"))
            .y_label_formatter(&|value| format!("{value}"))
            .draw()?;
        // The first line is drawn last, on top of the others.
        for ((label, points), colour) in timeline.lines.iter().zip([HIGHLIGHT, ORANGE, GREY]).rev() {
            let style = colour.stroke_width(if colour == GREY { 6 } else { 2 });
            let points: Vec<_> =
                points.iter().map(|&(at_s, value)| (at_s, value.min(timeline.top))).collect();
            let series = chart.draw_series([PathElement::new(points, style)])?;
            series.label(label).legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
        }
        let mut legend = chart.configure_series_labels();
        legend.position(SeriesLabelPosition::UpperRight).label_font((FONT, 15)).draw()?;
    }
    image.present()?;
    drop(image);
    Ok(svg)
}

/// Writes a line of small text into the bottom margin of a chart.
pub(super) fn with_footer(svg: &str, text: &str) -> String {
    let escaped = text.replace('&', "&amp;").replace('<', "&lt;");
    let position = r#"x="99%" y="100%" dy="-5" text-anchor="end""#;
    let style = format!(r##"font-family="{FONT}" font-size="11" fill="#555555""##);
    svg.replacen("</svg>", &format!("<text {position} {style}>\n{escaped}\n</text>\n</svg>"), 1)
}

const SIZE: (u32, u32) = (760, 300);
const TIMELINE_HEIGHT: u32 = 250;
const FONT: &str = "sans-serif";
const HIGHLIGHT: RGBColor = RGBColor(0x1f, 0x6f, 0xb2);
const ORANGE: RGBColor = RGBColor(0xe0, 0x82, 0x14);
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
    fn a_timeline_cuts_off_values_above_its_top() {
        let line = |label: &str, value| (label.to_owned(), vec![(0.0, value), (10.0, value)]);
        let timeline =
            Timeline { title: "RTT".to_owned(), top: 100.0, lines: vec![line("a", 100.0), line("b", 900.0)] };
        let svg = timelines(10.0, &[timeline]).unwrap();
        let points = |colour| {
            svg.lines().find(|line| line.contains(colour)).and_then(|line| line.split("points=").nth(1))
        };
        assert!(points("#1F6FB2").is_some() && points("#1F6FB2") == points("#E08214"), "{svg}");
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
