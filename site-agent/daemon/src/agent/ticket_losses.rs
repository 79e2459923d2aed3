//! Combines the alarms for tickets that this site loses together, as it does when its lease ends.
//!
//! One alarm names the first tickets and counts the rest. Ten thousand separate alarms would push
//! all others out of the list, and use up the time in which the resources must stop.

use std::collections::BTreeMap;

use tierce_ticket::limits::MAX_TICKETS_PER_ALARM;

#[derive(Debug, Default, PartialEq, Eq)]
struct LostTickets {
    names: Vec<String>,
    omitted_count: usize,
}

/// Tickets lost since the last alarm.
#[derive(Debug, Default)]
pub(super) struct UnreportedTicketLosses {
    by_reason: BTreeMap<String, LostTickets>,
}

impl UnreportedTicketLosses {
    pub(super) fn add(&mut self, reason: String, name: &str) {
        let lost = self.by_reason.entry(reason).or_default();
        if lost.names.len() < MAX_TICKETS_PER_ALARM {
            lost.names.push(name.to_owned());
        } else {
            lost.omitted_count += 1;
        }
    }

    /// Returns one pair per reason: the label for the dump's file name, and the alarm text.
    pub(super) fn take_alarms(&mut self) -> Vec<(String, String)> {
        let alarms = std::mem::take(&mut self.by_reason).into_iter().map(|(reason, lost)| {
            let dump_label = match &lost.names[..] {
                [name] => format!("lost-{name}"),
                _ => "lost-several".to_owned(),
            };
            let names = lost.names.join(", ");
            let more = if lost.omitted_count > 0 {
                format!(" and {} more", lost.omitted_count)
            } else {
                String::new()
            };
            (dump_label, format!("stopping {names}{more} here: {reason}"))
        });
        alarms.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarm_names_first_lost_tickets_and_counts_the_rest() {
        let mut losses = UnreportedTicketLosses::default();
        losses.add("the lease ends".to_owned(), "web");
        let expected = ("lost-web".to_owned(), "stopping web here: the lease ends".to_owned());
        assert_eq!(losses.take_alarms(), [expected]);
        assert_eq!(losses.take_alarms(), [], "each loss is reported once");

        for n in 0..10_000 {
            losses.add("the lease ends".to_owned(), &format!("t{n}"));
        }
        losses.add("not ours".to_owned(), "web");
        let alarms = losses.take_alarms();
        assert_eq!(alarms.len(), 2, "one for each reason");
        let text = "stopping t0, t1, t2, t3, t4, t5, t6, t7 and 9992 more here: the lease ends";
        assert!(alarms.contains(&("lost-several".to_owned(), text.to_owned())), "{alarms:?}");
    }
}
