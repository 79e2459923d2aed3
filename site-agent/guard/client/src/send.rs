//! Encodes and sends the queued requests.

use tierce_guard::{ArmEntry, ClientError, Term, Ticket, boottime_now};

use crate::connection::PendingRequest;
use crate::limits::MAX_PENDING_REQUESTS;
use crate::{GuardLink, QueuedRequest, SentRequest};

impl GuardLink {
    pub(crate) fn flush_queue(&mut self) {
        let now = boottime_now();
        loop {
            let Some(connection) = self.connection.as_ref().filter(|open| open.is_hello_acked)
            else {
                return;
            };
            // Send nothing else until the guard has listed its tickets. Those of a previous client
            // process must be pinned first, or this client's renewals would extend them too.
            let may_send = connection.has_ticket_list
                || matches!(self.send_queue.front(), Some(QueuedRequest::ListTickets(_)));
            if !may_send || connection.pending_requests.len() >= MAX_PENDING_REQUESTS {
                return;
            }
            let Some(request) = self.send_queue.pop_front() else { return };
            match self.send_request(request) {
                Ok(Some((seq, term))) => {
                    if let Some(connection) = &mut self.connection {
                        connection.pending_requests.push_back(PendingRequest {
                            seq,
                            request: SentRequest::Queued(request, term),
                            sent_at: now,
                        });
                    }
                }
                Ok(None) => {}
                Err(ClientError::SendBufferFull) => {
                    self.send_queue.push_front(request);
                    return self.mark_guard_lost("it does not read its socket".to_owned());
                }
                Err(ClientError::Wire(error)) => {
                    tracing::error!(
                        request = request.name(),
                        %error,
                        "cannot send a request to the guard"
                    );
                }
                Err(error) => return self.fail_connection(error.to_string()),
            }
        }
    }

    /// Builds the request from the current state and returns its sequence number and term. Returns
    /// `None` if the request is obsolete.
    fn send_request(&mut self, request: QueuedRequest) -> Result<Option<(u32, Term)>, ClientError> {
        let Some(connection) = &mut self.connection else { return Ok(None) };
        let client = &mut connection.fd.get_mut().0;
        let timing = self.timing;
        let seq = match request {
            QueuedRequest::ListTickets(from) => client.request_ticket_list(Ticket(from))?,
            QueuedRequest::ReportRing(ring) => client.report_ring_state(ring)?,
            QueuedRequest::Status => client.request_status()?,
            QueuedRequest::RenewAll => match self.site_lease_deadline {
                Some(deadline) => {
                    client.renew_all(timing.lease_until(deadline, self.timing.stop_budget))?
                }
                None => return Ok(None),
            },
            QueuedRequest::PinInherited(id) => match self.inherited_terms.get(&id) {
                Some(term) => client.pin_lease(id, *term)?,
                None => return Ok(None),
            },
            QueuedRequest::Disarm(id, term) => client.disarm(&[(id, term)])?,
            QueuedRequest::SetStopCommand(id)
            | QueuedRequest::Arm(id)
            | QueuedRequest::Pin(id)
            | QueuedRequest::SetProcessGroups(id) => {
                let Some(watched) = self.tickets.get_mut(&id) else { return Ok(None) };
                let (term, ticket) = (watched.spec.term, id);
                let seq = match request {
                    QueuedRequest::SetStopCommand(_) => {
                        watched.has_sent_stop_command = true;
                        let args: Vec<&[u8]> =
                            watched.spec.stop_command.iter().map(String::as_bytes).collect();
                        let seq = client.set_stop_command(ticket, &args)?;
                        // The reply to `set_ticket_dir` is not tracked, because that request
                        // succeeds whenever `set_stop_command` does.
                        client.set_ticket_dir(ticket, watched.spec.ticket_dir)?;
                        seq
                    }
                    QueuedRequest::Pin(_) => client.pin_lease(ticket, term)?,
                    QueuedRequest::SetProcessGroups(_) if watched.process_groups.is_empty() => {
                        return Ok(None);
                    }
                    QueuedRequest::SetProcessGroups(_) => {
                        client.set_process_groups(ticket, &watched.process_groups)?
                    }
                    _ => {
                        let Some(deadline) = watched.spec.own_deadline.or(self.site_lease_deadline)
                        else {
                            return Ok(None); // no lease yet: the first renewal arms the ticket
                        };
                        let lease = timing.lease_until(deadline, watched.spec.stop_budget);
                        client.arm(&[ArmEntry { ticket, term, lease }])?
                    }
                };
                return Ok(Some((seq, term)));
            }
        };
        Ok(Some((seq, Term(0))))
    }

    /// True if no request is queued or awaits a reply.
    pub fn is_idle(&self) -> bool {
        self.send_queue.is_empty()
            && self.connection.as_ref().is_none_or(|open| open.pending_requests.is_empty())
    }
}
