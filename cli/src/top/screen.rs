//! Stacks the panes above a status line, as a ratatui widget for terminals and as plain text for other output.
use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect, Size};
use ratatui::style::{Color, Style};
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::Widget;

use super::panes;
use super::view::View;
use crate::fit;
use crate::output::{Colour, Tone, plain};

/// One frame of `dwcp top`.
pub(super) struct Screen<'a> {
    pub(super) view: &'a View,
    pub(super) colour: Colour,
}

impl Widget for Screen<'_> {
    fn render(self, area: Rect, buffer: &mut Buffer) {
        let [mut rest, bottom] = Layout::vertical([Constraint::Fill(1), Constraint::Length(1)]).areas(area);
        for pane in panes::all(self.view, area.as_size()) {
            let pane: Text<'_> = pane.into_iter().map(|line| shorten(line, area.width.into())).collect();
            let height = u16::try_from(pane.height()).unwrap_or(u16::MAX).min(rest.height);
            pane.render(Rect { height, ..rest }, buffer);
            rest = Rect { y: rest.y + height, height: rest.height - height, ..rest };
        }
        shorten(self.status_line(), area.width.into()).render(bottom, buffer);
        if self.colour == Colour::Never {
            buffer.set_style(area, Style::reset());
        }
    }
}

impl Screen<'_> {
    /// The frame as lines of text, without a final newline.
    pub(super) fn text(&self, size: Size) -> String {
        let mut lines: Vec<Line<'_>> = panes::all(self.view, size).into_iter().flatten().collect();
        lines.resize(usize::from(size.height).saturating_sub(1), Line::default());
        lines.push(self.status_line());
        lines
            .into_iter()
            .map(|line| self.line_text(&shorten(line, size.width.into())))
            .collect::<Vec<_>>()
            .join("\n")
    }

    fn status_line(&self) -> Line<'static> {
        let has_fleet = self.view.latest.as_ref().is_some_and(|snapshot| snapshot.fleet.is_some());
        match (&self.view.error, self.view.is_paused) {
            (Some(error), _) => Span::styled(plain(error), Color::Red).into(),
            (None, true) => Span::styled("paused; p resumes, q quits", Color::Yellow).into(),
            (None, false) if self.view.shows_fleet => "q quits, p pauses, f shows this node".into(),
            (None, false) if has_fleet => "q quits, p pauses, f shows the fleet".into(),
            (None, false) => "q quits, p pauses".into(),
        }
    }

    fn line_text(&self, line: &Line<'_>) -> String {
        let span_text = |span: &Span<'_>| {
            let text = span.content.to_string();
            match span.style.fg {
                Some(Color::Green) => self.colour.paint(Tone::Good, &text),
                Some(Color::Yellow) => self.colour.paint(Tone::Odd, &text),
                Some(Color::Red) => self.colour.paint(Tone::Bad, &text),
                _ => text,
            }
        };
        line.iter().map(span_text).collect()
    }
}

/// Ends a line that is too long after a whole word.
fn shorten(mut line: Line<'_>, mut columns: usize) -> Line<'_> {
    for span in &mut line.spans {
        let width = fit::width(&span.content);
        span.content = fit::shorten(&span.content, columns).into();
        columns = columns.saturating_sub(width);
    }
    line
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;
    use crate::top::view::Snapshot;

    fn draw(view: &View, colour: Colour, size: Size) -> Buffer {
        let mut terminal = Terminal::new(TestBackend::new(size.width, size.height)).unwrap();
        terminal.draw(|frame| frame.render_widget(Screen { view, colour }, frame.area())).unwrap();
        terminal.backend().buffer().clone()
    }

    fn rows(buffer: &Buffer) -> Vec<String> {
        let row = |y| (0..buffer.area.width).map(|x| buffer[(x, y)].symbol()).collect::<String>();
        (0..buffer.area.height).map(|y| row(y).trim_end().to_owned()).collect()
    }

    fn view_with_peers(count: usize) -> View {
        let peer = |number| {
            let name = format!("peer{number}");
            let peer = serde_json::json!({"name": name, "fingerprint": "", "state": "idle", "lanes": 0});
            serde_json::from_value(peer).unwrap()
        };
        let mut view = View::default();
        view.handle_snapshot(Snapshot {
            status: serde_json::from_str(include_str!("../../tests/fixtures/status.json")).unwrap(),
            health: serde_json::from_str(include_str!("../../tests/fixtures/health.json")).unwrap(),
            peers: (0..count).map(peer).collect(),
            transfers: Vec::new(),
            incoming: Vec::new(),
            fleet: None,
            datasets: Vec::new(),
            rates: None,
        });
        view
    }

    fn view_with_fleet() -> View {
        let mut view = view_with_peers(0);
        let snapshot = view.latest.take().unwrap();
        let rates = dwcp_api::RateHistory {
            schema: dwcp_api::RateHistory::SCHEMA,
            sent_bytes_per_s: vec![1000; 300],
            received_bytes_per_s: vec![0; 300],
        };
        let fleet = serde_json::from_str(include_str!("../../tests/fixtures/fleet.json")).unwrap();
        let list: dwcp_api::DatasetList =
            serde_json::from_str(include_str!("../../tests/fixtures/datasets.json")).unwrap();
        view.handle_snapshot(Snapshot {
            fleet: Some(fleet),
            datasets: list.datasets,
            rates: Some(rates),
            ..snapshot
        });
        View { shows_fleet: true, ..view }
    }

    #[test]
    fn the_first_frame_has_a_full_graph_which_gives_way_to_running_orders() {
        let frame = |height| rows(&draw(&view_with_fleet(), Colour::Never, Size::new(80, height))).join("\n");
        let (large, small) = (frame(24), frame(6));
        assert!(large.contains(&"█".repeat(40)) && large.contains("-40 s ─"), "{large}");
        assert!(large.contains("\n17 ") && small.contains("\n17 ") && !small.contains('█'), "{small}");
    }

    #[test]
    fn the_view_of_the_node_has_the_orders_in_which_it_takes_part() {
        let mut view = View { shows_fleet: false, ..view_with_fleet() };
        let frame = |view: &View| rows(&draw(view, Colour::Never, Size::new(100, 24))).join("\n");
        assert!(
            frame(&view).contains("order 17  running  2 receivers  ████······  38 %  8.0 MiB/s"),
            "{}",
            frame(&view)
        );
        view.latest.as_mut().unwrap().fleet.as_mut().unwrap().node = "lyon".to_owned();
        assert!(frame(&view).contains("order 17  running  paris  █████·····  50 %"), "{}", frame(&view));
        view.latest.as_mut().unwrap().fleet.as_mut().unwrap().node = "oslo".to_owned();
        assert!(!frame(&view).contains("order 17"), "{}", frame(&view));
    }

    #[test]
    fn nothing_is_healthy_once_control_stops_answering() {
        let mut view = view_with_fleet();
        view.handle_error("control is down".to_owned());
        let frame = rows(&draw(&view, Colour::Never, Size::new(80, 24))).join("\n");
        assert!(frame.contains("no answer; the data is ") && !frame.contains("healthy"), "{frame}");
    }

    #[test]
    fn a_terminal_and_a_pipe_show_the_same_text_at_any_size() {
        let view = view_with_peers(30);
        for (width, height) in [(80, 24), (200, 60), (30, 8), (1, 1)] {
            let size = Size::new(width, height);
            let text = Screen { view: &view, colour: Colour::Never }.text(size);
            let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
            assert_eq!(rows(&draw(&view, Colour::Never, size)), lines, "{size}");
        }
    }

    #[test]
    fn no_word_is_cut_at_any_width() {
        let words = |view: &View, width| {
            let text = Screen { view, colour: Colour::Never }.text(Size::new(width, 60));
            let words = text.split(|character: char| !character.is_ascii_alphabetic());
            words.map(str::to_owned).collect::<std::collections::BTreeSet<_>>()
        };
        for view in [view_with_peers(2), view_with_fleet()] {
            let all = words(&view, 250);
            for width in (20..=100).step_by(7) {
                assert_eq!(words(&view, width).difference(&all).next(), None, "{width}");
            }
        }
    }

    #[test]
    fn many_peers_do_not_push_the_transfers_off_the_screen() {
        let rows = rows(&draw(&view_with_peers(30), Colour::Never, Size::new(80, 24)));
        assert!(rows.iter().any(|row| row == "… 26 more"), "{rows:#?}");
        assert!(rows.iter().any(|row| row.starts_with("TRANSFER")), "{rows:#?}");
    }

    #[test]
    fn the_health_is_coloured_unless_colour_is_off() {
        let colours = |colour| {
            let buffer = draw(&view_with_peers(0), colour, Size::new(80, 24));
            let coloured = buffer.content.iter().filter(|cell| cell.fg != Color::Reset);
            coloured.map(|cell| cell.symbol()).collect::<String>()
        };
        assert_eq!((colours(Colour::Always), colours(Colour::Never)), ("healthy".into(), String::new()));
    }

    #[test]
    fn an_error_is_shown_with_its_control_characters_escaped() {
        let mut view = View::default();
        view.handle_error("control\x1b[2J is down".to_owned());
        let rows = rows(&draw(&view, Colour::Never, Size::new(20, 4)));
        assert_eq!(rows, ["no answer yet", "", "", "control\\u{1b}[2J is…"]);
        assert_eq!(Screen { view: &view, colour: Colour::Never }.text(Size::ZERO), "");
    }
}
