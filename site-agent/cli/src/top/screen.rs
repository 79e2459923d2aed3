//! Handles key presses. It needs no terminal.

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyEventKind, KeyModifiers};

use crate::board::{Board, Pick, TicketRow};

/// Longest filter: a name has 64 characters at the most.
const MAX_FILTER: usize = 100;

/// What is below the tickets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Panel {
    #[default]
    Lanes,
    Ways,
    Nodes,
    Drills,
    Log,
    Copies,
}

impl Panel {
    pub(super) const ALL: [Self; 6] =
        [Self::Lanes, Self::Ways, Self::Nodes, Self::Drills, Self::Log, Self::Copies];

    /// Its word in the list of panels.
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Lanes => "lanes",
            Self::Ways => "routes and names",
            Self::Nodes => "nodes",
            Self::Drills => "drills",
            Self::Copies => "copies",
            Self::Log => "log",
        }
    }

    fn step(self, by: usize) -> Self {
        let at = Self::ALL.iter().position(|panel| *panel == self).unwrap_or_default();
        Self::ALL[(at + by) % Self::ALL.len()]
    }
}

/// What the operator has chosen.
#[derive(Clone, Debug, Default)]
pub(super) struct Screen {
    pub(super) pick: Pick,
    /// Whether keys go into the filter.
    pub(super) typing: bool,
    /// The chosen ticket by its name: it stays chosen when others move around it.
    pub(super) ticket: Option<String>,
    /// Whether all of it is shown, and from which line on.
    pub(super) details: Option<u16>,
    pub(super) panel: Panel,
    /// The first ticket that is shown.
    pub(super) top: usize,
    /// Tickets that found room in the last frame.
    pub(super) room: usize,
}

impl Screen {
    /// Where the chosen ticket is among those that are shown.
    pub(super) fn at(&self, shown: &[&TicketRow]) -> usize {
        let chosen = self.ticket.as_deref();
        let at = shown.iter().position(|t| Some(t.view.name.as_str()) == chosen);
        at.unwrap_or_default()
    }

    /// Takes a key; whether it is the last one.
    pub(super) fn key(&mut self, key: KeyEvent, board: &Board) -> bool {
        if key.kind == KeyEventKind::Release {
            return false;
        }
        if key.modifiers.contains(KeyModifiers::CONTROL) {
            return matches!(key.code, KeyCode::Char('c' | 'd'));
        }
        if self.typing {
            self.type_filter(key.code);
            return false;
        }
        if let Some(line) = self.details {
            self.read_on(key.code, line);
            return key.code == KeyCode::Char('q');
        }
        match key.code {
            KeyCode::Char('q') => return true,
            KeyCode::Char('/') => self.typing = true,
            KeyCode::Esc => self.pick.filter.clear(),
            KeyCode::Char('s') => self.pick.order = self.pick.order.next(),
            KeyCode::Char('r') => self.pick.down = !self.pick.down,
            KeyCode::Tab => self.panel = self.panel.step(1),
            KeyCode::BackTab => self.panel = self.panel.step(Panel::ALL.len() - 1),
            KeyCode::Char(n @ '1'..='6') => {
                self.panel = Panel::ALL[n as usize - '1' as usize];
            }
            KeyCode::Enter if !board.tickets.is_empty() => self.details = Some(0),
            code => self.choose(code, board),
        }
        false
    }

    fn type_filter(&mut self, code: KeyCode) {
        match code {
            KeyCode::Enter => self.typing = false,
            KeyCode::Esc => (self.typing, self.pick.filter) = (false, String::new()),
            KeyCode::Backspace => {
                self.pick.filter.pop();
            }
            KeyCode::Char(c) if self.pick.filter.len() < MAX_FILTER => self.pick.filter.push(c),
            _ => {}
        }
    }

    fn read_on(&mut self, code: KeyCode, line: u16) {
        self.details = match code {
            KeyCode::Esc | KeyCode::Enter | KeyCode::Backspace | KeyCode::Left => None,
            KeyCode::Down | KeyCode::Char('j') => Some(line.saturating_add(1)),
            KeyCode::Up | KeyCode::Char('k') => Some(line.saturating_sub(1)),
            KeyCode::PageDown | KeyCode::Char(' ') => Some(line.saturating_add(10)),
            KeyCode::PageUp => Some(line.saturating_sub(10)),
            KeyCode::Home => Some(0),
            _ => Some(line),
        };
    }

    fn choose(&mut self, code: KeyCode, board: &Board) {
        let shown = self.pick.of(&board.tickets);
        let (at, page) = (self.at(&shown), self.room.max(1));
        let to = match code {
            KeyCode::Down | KeyCode::Char('j') => at + 1,
            KeyCode::Up | KeyCode::Char('k') => at.saturating_sub(1),
            KeyCode::PageDown | KeyCode::Char(' ') => at + page,
            KeyCode::PageUp => at.saturating_sub(page),
            KeyCode::Home | KeyCode::Char('g') => 0,
            KeyCode::End | KeyCode::Char('G') => usize::MAX,
            _ => return,
        };
        let to = to.min(shown.len().saturating_sub(1));
        self.ticket = shown.get(to).map(|t| t.view.name.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::board::{Order, sample};

    fn press(screen: &mut Screen, board: &Board, keys: &str) -> bool {
        keys.chars().any(|c| {
            let code = match c {
                '\n' => KeyCode::Enter,
                '\x1b' => KeyCode::Esc,
                '\t' => KeyCode::Tab,
                '\x08' => KeyCode::Backspace,
                c => KeyCode::Char(c),
            };
            screen.key(KeyEvent::new(code, KeyModifiers::NONE), board)
        })
    }

    fn chosen(screen: &Screen, board: &Board) -> String {
        let shown = screen.pick.of(&board.tickets);
        shown[screen.at(&shown)].view.name.clone()
    }

    #[test]
    fn the_chosen_ticket_stays_chosen_when_the_order_changes() {
        let board = Board::of(sample::snapshot(9));
        let mut screen = Screen::default();
        assert_eq!(chosen(&screen, &board), "db-0001");
        assert!(!press(&mut screen, &board, "jjk"));
        assert_eq!(chosen(&screen, &board), "db-0002");
        press(&mut screen, &board, "ssr");
        assert_eq!((screen.pick.order, screen.pick.down), (Order::State, true));
        assert_eq!(chosen(&screen, &board), "db-0002");
        press(&mut screen, &board, "Gj");
        assert_eq!(chosen(&screen, &board), "web", "the end is the end");
    }

    #[test]
    fn letters_go_into_the_filter_only_while_it_is_typed() {
        let board = Board::of(sample::snapshot(9));
        let mut screen = Screen::default();
        assert!(!press(&mut screen, &board, "/wqx\x08\x08eb\n"));
        assert_eq!(screen.pick.filter, "web");
        assert_eq!(chosen(&screen, &board), "web");
        assert!(!press(&mut screen, &board, "\x1b") && screen.pick.filter.is_empty());
        assert!(press(&mut screen, &board, "q"));
    }

    #[test]
    fn details_open_scroll_and_close_and_every_way_out_works() {
        let board = Board::of(sample::snapshot(2));
        let mut screen = Screen::default();
        press(&mut screen, &board, "\njjk");
        assert_eq!(screen.details, Some(1));
        press(&mut screen, &board, "\x1b");
        assert_eq!(screen.details, None);
        press(&mut screen, &board, "\t");
        assert_eq!(screen.panel, Panel::Ways);
        press(&mut screen, &board, "6\t");
        assert_eq!(screen.panel, Panel::Lanes);
        let control = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
        screen.typing = true;
        assert!(screen.key(control, &board), "Ctrl-C ends it from anywhere");
        let nothing = Board::default();
        assert!(!press(&mut Screen::default(), &nothing, "jkG\n \t"), "no tickets, no panic");
    }
}
