//! Draws the year's events from a seed, and divides them into pieces.

use tierce_tests::random::Random;

use super::disasters::DISASTERS;
use crate::day::dba::SCRIPT_EVENTS;
use crate::day::events::{OPERATIONAL_EVENTS, OperationalEvent};
use crate::day::setups::{ClusterSetup, YEAR_SETUPS};

const EVENT_COUNT: usize = 365;
const DISASTER_COUNT: usize = 12;
const QUARTERS: usize = 4;

/// One quarter of the year on one set-up.
pub(super) struct Piece {
    pub(super) name: String,
    pub(super) setup: &'static ClusterSetup,
    pub(super) events: Vec<&'static OperationalEvent>,
}

/// An ordinary event strikes one service, and a disaster strikes both.
pub(super) fn draw_pieces(seed: u64) -> Vec<Piece> {
    let mut random = Random::new(seed);
    let [web, _, database] = YEAR_SETUPS;
    let web_cells = OPERATIONAL_EVENTS.iter().map(|event| (Some(web.ticket), event));
    let database_cells =
        OPERATIONAL_EVENTS.iter().chain(SCRIPT_EVENTS).map(|event| (Some(database.ticket), event));
    let cells = shuffle(web_cells.chain(database_cells).collect(), &mut random);
    let disasters = DISASTERS.iter().map(|event| (None, event)).cycle().take(DISASTER_COUNT);
    let year = cells.into_iter().cycle().take(EVENT_COUNT).chain(disasters);
    let year = shuffle(year.collect(), &mut random);

    let mut pieces = Vec::new();
    for (quarter, number) in year.chunks(year.len().div_ceil(QUARTERS)).zip(1..) {
        pieces.extend(YEAR_SETUPS.iter().map(|setup| {
            let own = quarter.iter().filter(|(ticket, _)| ticket.is_none_or(|t| t == setup.ticket));
            let events = own.map(|(_, event)| *event).collect();
            Piece { name: format!("{}-{number}", setup.name), setup, events }
        }));
    }
    pieces
}

fn shuffle<T>(mut items: Vec<T>, random: &mut Random) -> Vec<T> {
    items.sort_by_cached_key(|_| random.next_u64());
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event_names(seed: u64, setup: &str) -> Vec<&'static str> {
        let pieces = draw_pieces(seed).into_iter().filter(|piece| piece.setup.name == setup);
        pieces.flat_map(|piece| piece.events).map(|event| event.name).collect()
    }

    #[test]
    fn pieces_add_up_to_an_even_year_that_the_peer_shares() {
        let (web, database) = (event_names(1, "web"), event_names(1, "database"));
        assert_eq!(web.len() + database.len(), 365 + 2 * 12);
        assert_eq!(web, event_names(1, "booth"));
        assert_ne!(web, event_names(2, "web"));
        let share = 365 / (2 * OPERATIONAL_EVENTS.len() + SCRIPT_EVENTS.len());
        for event in OPERATIONAL_EVENTS.iter().chain(SCRIPT_EVENTS) {
            let count = database.iter().filter(|name| **name == event.name).count();
            assert!((share..=share + 1).contains(&count), "{}: {count}", event.name);
        }
    }
}
