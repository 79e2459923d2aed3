//! Carries messages from a driver to the agent's log. A driver has no log of its own.

use std::cell::RefCell;

use tierce_ticket::limits::MAX_STORE_NOTICES;

/// Holds messages until the agent's next poll. A full queue drops further ones.
#[derive(Debug, Default)]
pub struct NoticeQueue(RefCell<Vec<String>>);

impl NoticeQueue {
    /// `text` says what the driver has done, without a subject: "killed process 7".
    pub fn push(&self, text: String) {
        let mut notices = self.0.borrow_mut();
        if notices.len() < MAX_STORE_NOTICES && !notices.contains(&text) {
            notices.push(text);
        }
    }

    pub fn take(&self) -> Vec<String> {
        self.0.take()
    }
}
