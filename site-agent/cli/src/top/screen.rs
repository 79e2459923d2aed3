//! UI state and key handling of `tierce top`, independent of the terminal.

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyEventKind, KeyModifiers};

use crate::dashboard::{Dashboard, TicketRow, TicketSelection};

/// Leaves room for a full ticket name, which has at most 64 characters.
const MAX_FILTER_BYTES: usize = 100;

/// The panel below the ticket table. Tab cycles through the variants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Panel {
    #[default]
    HolderTimeline,
    RoutesAndNames,
    Nodes,
    Drills,
    Log,
    Copies,
}

impl Panel {
    pub(super) const ALL: [Self; 6] = [
        Self::HolderTimeline,
        Self::RoutesAndNames,
        Self::Nodes,
        Self::Drills,
        Self::Log,
        Self::Copies,
    ];

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::HolderTimeline => "lanes",
            Self::RoutesAndNames => "routes and names",
            Self::Nodes => "nodes",
            Self::Drills => "drills",
            Self::Copies => "copies",
            Self::Log => "log",
        }
    }

    fn cycle_by(self, offset: usize) -> Self {
        let index = Self::ALL.iter().position(|panel| *panel == self).unwrap_or_default();
        Self::ALL[(index + offset) % Self::ALL.len()]
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct ScreenState {
    pub(super) ticket_filter_and_order: TicketSelection,
    pub(super) is_editing_filter: bool,
    /// Stored by name, so that the selection survives re-sorting.
    pub(super) selected_ticket: Option<String>,
    /// The scroll offset in lines, or `None` while the detail view is closed.
    pub(super) details_scroll: Option<u16>,
    pub(super) active_panel: Panel,
    pub(super) first_visible_row: usize,
    /// The number of ticket rows that fitted in the last frame.
    pub(super) rows_per_page: usize,
}

impl ScreenState {
    /// Falls back to the first row if the selected ticket is not visible.
    pub(super) fn selected_index(&self, visible: &[&TicketRow]) -> usize {
        let selected = self.selected_ticket.as_deref();
        let index = visible.iter().position(|t| Some(t.view.name.as_str()) == selected);
        index.unwrap_or_default()
    }

    /// Returns true if the key quits the program.
    pub(super) fn handle_key(&mut self, key: KeyEvent, dashboard: &Dashboard) -> bool {
        if key.kind == KeyEventKind::Release {
            return false;
        }
        if key.modifiers.contains(KeyModifiers::CONTROL) {
            return matches!(key.code, KeyCode::Char('c' | 'd'));
        }
        if self.is_editing_filter {
            self.handle_filter_key(key.code);
            return false;
        }
        if let Some(line) = self.details_scroll {
            self.handle_details_key(key.code, line);
            return key.code == KeyCode::Char('q');
        }
        match key.code {
            KeyCode::Char('q') => return true,
            KeyCode::Char('/') => self.is_editing_filter = true,
            KeyCode::Esc => self.ticket_filter_and_order.filter.clear(),
            KeyCode::Char('s') => {
                self.ticket_filter_and_order.sort_key =
                    self.ticket_filter_and_order.sort_key.next();
            }
            KeyCode::Char('r') => {
                self.ticket_filter_and_order.is_reversed =
                    !self.ticket_filter_and_order.is_reversed;
            }
            KeyCode::Tab => self.active_panel = self.active_panel.cycle_by(1),
            KeyCode::BackTab => {
                self.active_panel = self.active_panel.cycle_by(Panel::ALL.len() - 1);
            }
            KeyCode::Char(n @ '1'..='6') => {
                self.active_panel = Panel::ALL[n as usize - '1' as usize];
            }
            KeyCode::Enter if !dashboard.tickets.is_empty() => self.details_scroll = Some(0),
            code => self.move_selection(code, dashboard),
        }
        false
    }

    fn handle_filter_key(&mut self, code: KeyCode) {
        match code {
            KeyCode::Enter => self.is_editing_filter = false,
            KeyCode::Esc => {
                (self.is_editing_filter, self.ticket_filter_and_order.filter) =
                    (false, String::new());
            }
            KeyCode::Backspace => {
                self.ticket_filter_and_order.filter.pop();
            }
            KeyCode::Char(c) if self.ticket_filter_and_order.filter.len() < MAX_FILTER_BYTES => {
                self.ticket_filter_and_order.filter.push(c);
            }
            _ => {}
        }
    }

    fn handle_details_key(&mut self, code: KeyCode, line: u16) {
        self.details_scroll = match code {
            KeyCode::Esc | KeyCode::Enter | KeyCode::Backspace | KeyCode::Left => None,
            KeyCode::Down | KeyCode::Char('j') => Some(line.saturating_add(1)),
            KeyCode::Up | KeyCode::Char('k') => Some(line.saturating_sub(1)),
            KeyCode::PageDown | KeyCode::Char(' ') => Some(line.saturating_add(10)),
            KeyCode::PageUp => Some(line.saturating_sub(10)),
            KeyCode::Home => Some(0),
            _ => Some(line),
        };
    }

    fn move_selection(&mut self, code: KeyCode, dashboard: &Dashboard) {
        let visible = self.ticket_filter_and_order.filter_and_sort(&dashboard.tickets);
        let (index, page) = (self.selected_index(&visible), self.rows_per_page.max(1));
        let target = match code {
            KeyCode::Down | KeyCode::Char('j') => index + 1,
            KeyCode::Up | KeyCode::Char('k') => index.saturating_sub(1),
            KeyCode::PageDown | KeyCode::Char(' ') => index + page,
            KeyCode::PageUp => index.saturating_sub(page),
            KeyCode::Home | KeyCode::Char('g') => 0,
            KeyCode::End | KeyCode::Char('G') => usize::MAX,
            _ => return,
        };
        let target = target.min(visible.len().saturating_sub(1));
        self.selected_ticket = visible.get(target).map(|t| t.view.name.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dashboard::{SortKey, sample};

    fn press_keys(screen: &mut ScreenState, dashboard: &Dashboard, keys: &str) -> bool {
        keys.chars().any(|c| {
            let code = match c {
                '\n' => KeyCode::Enter,
                '\x1b' => KeyCode::Esc,
                '\t' => KeyCode::Tab,
                '\x08' => KeyCode::Backspace,
                c => KeyCode::Char(c),
            };
            screen.handle_key(KeyEvent::new(code, KeyModifiers::NONE), dashboard)
        })
    }

    fn selected_ticket_name(screen: &ScreenState, dashboard: &Dashboard) -> String {
        let visible = screen.ticket_filter_and_order.filter_and_sort(&dashboard.tickets);
        visible[screen.selected_index(&visible)].view.name.clone()
    }

    #[test]
    fn selection_survives_sort_order_change() {
        let dashboard = Dashboard::from_snapshot(sample::healthy_snapshot(9));
        let mut screen = ScreenState::default();
        assert_eq!(selected_ticket_name(&screen, &dashboard), "db-0001");
        assert!(!press_keys(&mut screen, &dashboard, "jjk"));
        assert_eq!(selected_ticket_name(&screen, &dashboard), "db-0002");
        press_keys(&mut screen, &dashboard, "ssr");
        assert_eq!(
            (screen.ticket_filter_and_order.sort_key, screen.ticket_filter_and_order.is_reversed),
            (SortKey::State, true)
        );
        assert_eq!(selected_ticket_name(&screen, &dashboard), "db-0002");
        press_keys(&mut screen, &dashboard, "Gj");
        assert_eq!(
            selected_ticket_name(&screen, &dashboard),
            "web",
            "the selection stops at the last row"
        );
    }

    #[test]
    fn keys_edit_filter_only_in_filter_mode() {
        let dashboard = Dashboard::from_snapshot(sample::healthy_snapshot(9));
        let mut screen = ScreenState::default();
        assert!(!press_keys(&mut screen, &dashboard, "/wqx\x08\x08eb\n"));
        assert_eq!(screen.ticket_filter_and_order.filter, "web");
        assert_eq!(selected_ticket_name(&screen, &dashboard), "web");
        assert!(
            !press_keys(&mut screen, &dashboard, "\x1b")
                && screen.ticket_filter_and_order.filter.is_empty()
        );
        assert!(press_keys(&mut screen, &dashboard, "q"));
    }

    #[test]
    fn keys_control_details_panels_and_quit() {
        let dashboard = Dashboard::from_snapshot(sample::healthy_snapshot(2));
        let mut screen = ScreenState::default();
        press_keys(&mut screen, &dashboard, "\njjk");
        assert_eq!(screen.details_scroll, Some(1));
        press_keys(&mut screen, &dashboard, "\x1b");
        assert_eq!(screen.details_scroll, None);
        press_keys(&mut screen, &dashboard, "\t");
        assert_eq!(screen.active_panel, Panel::RoutesAndNames);
        press_keys(&mut screen, &dashboard, "6\t");
        assert_eq!(screen.active_panel, Panel::HolderTimeline);
        let control = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
        screen.is_editing_filter = true;
        assert!(screen.handle_key(control, &dashboard), "Ctrl-C ends it from anywhere");
        let empty_board = Dashboard::default();
        assert!(
            !press_keys(&mut ScreenState::default(), &empty_board, "jkG\n \t"),
            "no tickets, no panic"
        );
    }
}
