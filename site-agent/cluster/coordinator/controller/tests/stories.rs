//! What happens to a transition when something does not go as planned.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::site::{Order, Site};
use tierce_cib::time::Moment;
use tierce_cib::xml::Document;
use tierce_controller::{Effect, Input, Told};
use tierce_scheduler::Task;
use tierce_scheduler::history::{Change, Presence};

/// Two nodes with a fencing device, the resource `web` under the ticket `t`,
/// and what else is given.
fn site(more: &str, constraints: &str) -> Site {
    let state = |n: u32| {
        format!(
            r#"<node_state id="{n}" uname="n{n}" in_ccm="true" crmd="online" join="member"
                 expected="member"/>"#
        )
    };
    let text = format!(
        r#"<cib validate-with="pacemaker-3.9" admin_epoch="0" epoch="1" num_updates="0"
  have-quorum="1"><configuration>
<crm_config><cluster_property_set id="o"><nvpair id="o1" name="stonith-enabled" value="true"/>
<nvpair id="o2" name="placement-strategy" value="utilization"/></cluster_property_set></crm_config>
<nodes><node id="1" uname="n1"/><node id="2" uname="n2"/></nodes>
<resources><primitive id="power" class="stonith" type="fence_dummy"/>
<primitive id="web" class="ocf" provider="pacemaker" type="Dummy"/>{more}</resources>
<constraints><rsc_ticket id="c" ticket="t" rsc="web" loss-policy="stop"/>{constraints}</constraints>
</configuration><status>{}{}<tickets><ticket_state id="t" granted="true"/>
<ticket_state id="u" granted="true"/></tickets></status></cib>"#,
        state(1),
        state(2)
    );
    Site::new(Document::parse(text).unwrap(), Moment::from_epoch(1_700_000_000, 0).unwrap())
}

/// Everything runs.
fn settled(more: &str, constraints: &str) -> Site {
    let mut site = site(more, constraints);
    while !site.controller.is_idle() {
        site.told.clear();
        site.run(|_| 0);
    }
    site.told.clear();
    site
}

fn set(site: &mut Site, ticket: &str, granted: bool) {
    let (attribute, value) = ("granted".to_owned(), Some(granted.to_string()));
    site.write(&[Change::Ticket { ticket: ticket.to_owned(), attribute, value }]);
    site.step(if granted {
        Input::Changed { why: "a grant".to_owned() }
    } else {
        Input::TicketLost { ticket: ticket.to_owned() }
    });
}

fn lose(site: &mut Site) {
    set(site, "t", false);
}

const SLOW: &str = r#"<primitive id="slow" class="ocf" provider="pacemaker" type="Dummy"/>"#;

#[test]
fn the_end_of_a_tickets_resources_waits_for_no_operation_of_others() {
    let mut site = settled("", "");
    // Another resource comes and takes its time to start.
    let resources = site.doc.root().child("configuration").unwrap().child("resources").unwrap();
    let resources = resources.node_id();
    let new = Document::parse(SLOW).unwrap();
    site.doc.copy(resources, None, new.root());
    site.step(Input::Changed { why: "a new resource".to_owned() });
    while !site.log.iter().any(|l| l.starts_with("start slow")) {
        let probe = site.order_of("slow");
        site.answer(probe);
    }
    let slow = site.order_of("slow");

    lose(&mut site);
    assert!(site.log.last().unwrap().starts_with("stop web"), "{:?}", site.log);
    let stop = site.order_of("web");
    site.answer(stop);
    assert_eq!(site.told, [Told::Released { ticket: "t".to_owned() }]);
    assert!(site.orders.contains_key(&slow), "it goes on all the same");
}

#[test]
fn an_operation_of_the_tickets_own_resource_gives_way_to_its_stop() {
    let mut site = site("", "");
    while !site.log.iter().any(|l| l.starts_with("start web")) {
        let call = *site.orders.keys().next().unwrap();
        site.answer(call);
    }
    lose(&mut site);
    let [.., interrupt, stop] = &site.log[..] else { panic!("{:?}", site.log) };
    assert!(interrupt.starts_with("interrupt") && stop.starts_with("stop web"), "{:?}", site.log);
    let stop = site.order_of("web");
    site.answer(stop);
    assert!(site.told.contains(&Told::Released { ticket: "t".to_owned() }), "{:?}", site.told);
}

#[test]
fn a_stop_that_fails_is_made_up_for_by_fencing_before_the_ticket_counts_as_released() {
    let mut site = settled("", "");
    site.fails.push("stop web".to_owned());
    lose(&mut site);
    let stop = site.order_of("web");
    site.answer(stop);
    assert_eq!(site.told, [], "it still runs");
    assert!(site.log.last().unwrap().starts_with("reboot n"), "{:?}", site.log);
    let fence = *site.orders.keys().last().unwrap();
    site.answer(fence);
    assert_eq!(site.told[0], Told::Released { ticket: "t".to_owned() });
}

#[test]
fn a_lost_node_is_fenced_before_its_resources_start_elsewhere() {
    let mut site = settled("", "");
    let before = std::mem::take(&mut site.log);
    site.write(&[Change::Node { node: "n1".to_owned(), presence: Presence::Lost }]);
    site.step(Input::NodeGone { node: "n1".to_owned() });
    // Everybody answers but the fencing device, which is the last.
    site.run(|n| n - 1);
    let at = |line: &str| site.log.iter().position(|l| l == line);
    assert!(at("reboot n1").is_some() && at("start power on n2").is_some(), "{:?}", site.log);
    let running = ["n1", "n2"].map(|n| before.contains(&format!("start web on {n}")));
    match running {
        [true, _] => assert!(at("start web on n2") > at("reboot n1"), "{:?}", site.log),
        _ => assert_eq!(at("start web on n1"), None, "{:?}", site.log),
    }
}

#[test]
fn a_node_that_cannot_be_fenced_is_said_so_once_and_tried_again_after_a_change() {
    let mut site = settled("", "");
    site.fails.push("fence n1".to_owned());
    site.log.clear();
    site.write(&[Change::Node { node: "n1".to_owned(), presence: Presence::Lost }]);
    site.step(Input::NodeGone { node: "n1".to_owned() });
    site.run(|_| 0);
    assert_eq!(site.log.iter().filter(|l| *l == "reboot n1").count(), 10, "{:?}", site.log);
    assert_eq!(site.told, [Told::GaveUp { node: "n1".to_owned(), attempts: 10 }]);
    assert!(!site.log.iter().any(|l| l.starts_with("start web")), "{:?}", site.log);
    site.fails.clear();
    site.step(Input::Changed { why: "somebody has mended the device".to_owned() });
    assert_eq!(site.log.last().unwrap(), "reboot n1");
}

#[test]
fn nothing_begins_that_was_planned_before_a_change_and_what_is_never_answered_counts_as_failed() {
    let order = r#"<rsc_order id="first" first="slow" then="web"/>"#;
    let mut site = site(SLOW, order);
    while !site.log.iter().any(|l| l.starts_with("start slow")) {
        let call = *site.orders.keys().next().unwrap();
        site.answer(call);
    }
    let begun = site.log.len();
    site.step(Input::Changed { why: "an attribute".to_owned() });
    assert_eq!(site.log.len(), begun);
    pass(&mut site);
    assert!(!site.log.iter().any(|l| l.starts_with("start web")), "{:?}", site.log);
    // The node never answers.
    site.now = site.controller.poll_deadline().unwrap() + Duration::from_secs(1);
    site.controller.step(site.now, Input::Tick);
    let effects: Vec<Effect> = std::iter::from_fn(|| site.controller.poll_effect()).collect();
    let late = |e: &Effect| matches!(e, Effect::Tell(Told::Late { what }) if what.contains("slow"));
    assert!(effects.iter().any(late), "{effects:?}");
    assert!(matches!(effects.last(), Some(Effect::Plan { .. })), "{effects:?}");
}

const COPIES: &str = r#"<clone id="copies"><meta_attributes id="m">
<nvpair id="m1" name="promotable" value="true"/>
<nvpair id="m2" name="notify" value="true"/></meta_attributes>
<primitive id="db" class="ocf" provider="pacemaker" type="Stateful"/></clone>"#;

/// Two copies run, and this node's is being promoted.
fn promoting(best: &str) -> Site {
    let mut site = settled(COPIES, "");
    for node in ["n1", "n2"] {
        let value = if node == best { "10" } else { "5" };
        let (node, name, value) = (node.to_owned(), "master-db".to_owned(), Some(value.to_owned()));
        site.write(&[Change::Attribute { node, name, value }]);
    }
    site.step(Input::Changed { why: "scores".to_owned() });
    while !site.log.iter().any(|l| l.starts_with("promote db")) {
        let call = *site.orders.keys().next().unwrap();
        site.answer(call);
    }
    site
}

#[test]
fn copies_hear_of_a_promotion_though_something_has_changed_meanwhile() {
    let mut site = promoting("n1");
    // The agent notes in the configuration who leads: the plan does not hold any more.
    site.step(Input::Changed { why: "the agent has written something".to_owned() });
    site.log.clear();
    let promote = site.order_of("db");
    site.answer(promote);
    let told = site.log.iter().filter(|l| l.starts_with("notify db")).count();
    assert_eq!(told, 2, "{:?}", site.log);
}

#[test]
fn a_copy_that_waits_for_a_dead_leader_keeps_nobody_from_a_new_plan() {
    let mut site = promoting("n2");
    let promote = site.order_of("db");
    site.answer(promote);
    assert!(site.log.contains(&"notify db on n1".to_owned()), "{:?}", site.log);
    site.log.clear();
    // Nobody answers; n1 asks a leader that is gone.
    site.write(&[Change::Node { node: "n2".to_owned(), presence: Presence::Lost }]);
    site.step(Input::NodeGone { node: "n2".to_owned() });
    assert!(site.log.contains(&"reboot n2".to_owned()), "{:?}", site.log);
}

/// So much time passes that all operations under way count as slow.
fn pass(site: &mut Site) {
    site.now += tierce_controller::limits::SLOW;
    site.step(Input::Tick);
}

/// Answers all orders but those of one kind, such as `start slow`.
fn all_but(site: &mut Site, hangs: &str) {
    let quick = |order: &Order| match order {
        Order::Operation(o) => {
            hangs.is_empty() || !format!("{} {}", o.record.task, o.record.rsc).starts_with(hangs)
        }
        _ => true,
    };
    pass(site);
    while let Some(call) = site.orders.iter().find(|(_, o)| quick(o)).map(|(call, _)| *call) {
        site.answer(call);
        pass(site);
    }
}

fn count(site: &Site, order: &str) -> usize {
    site.log.iter().filter(|line| line.starts_with(order)).count()
}

/// The site gets the ticket while an operation hangs.
fn granted_beside(more: &str, constraints: &str, hangs: &str) -> Site {
    let mut site = site(more, constraints);
    lose(&mut site);
    all_but(&mut site, hangs);
    assert!(!site.orders.is_empty() && count(&site, "start web") == 0, "{:?}", site.log);
    site.log.clear();
    set(&mut site, "t", true);
    all_but(&mut site, hangs);
    site
}

#[test]
fn a_takeover_waits_for_no_slow_operation_of_an_unrelated_resource() {
    for hangs in ["start slow", "monitor slow", "start power", "monitor power"] {
        let mut site = granted_beside(SLOW, "", hangs);
        assert_eq!((count(&site, "start web"), site.log.len()), (1, 1), "{hangs}: {:?}", site.log);
        all_but(&mut site, "");
        assert!(site.controller.is_idle() && count(&site, hangs) == 0, "{hangs}: {:?}", site.log);
    }
}

#[test]
fn a_takeover_waits_for_a_slow_operation_that_it_depends_on() {
    for hangs in ["start slow", "monitor slow"] {
        let mut site =
            granted_beside(SLOW, r#"<rsc_order id="f" first="slow" then="web"/>"#, hangs);
        assert_eq!(count(&site, "start web"), 0, "{hangs}");
        all_but(&mut site, "");
        assert_eq!(count(&site, "start web"), 1, "{hangs}");
    }
}

#[test]
fn copies_hear_of_a_slow_start_that_a_takeover_has_overtaken() {
    let mut site = granted_beside(COPIES, "", "start db");
    assert_eq!((count(&site, "start web"), count(&site, "notify db")), (1, 0), "{:?}", site.log);
    all_but(&mut site, "");
    assert_eq!(count(&site, "notify db"), 2, "{:?}", site.log);
}

fn dummy(id: &str, inner: &str) -> String {
    format!(
        "<primitive id='{id}' class='ocf' provider='pacemaker' type='Dummy'>{inner}</primitive>"
    )
}

fn under(ticket: &str, rsc: &str) -> String {
    format!("<rsc_ticket id='t-{rsc}' ticket='{ticket}' rsc='{rsc}' loss-policy='stop'/>")
}

fn released(site: &Site, ticket: &str) -> bool {
    site.told.contains(&Told::Released { ticket: ticket.to_owned() })
}

const REMOTE: &str = "<primitive id='far' class='ocf' provider='pacemaker' type='remote'/>";

#[test]
fn a_takeover_waits_for_no_unrelated_bundle_or_remote_node() {
    let bundle = "<bundle id='slow'><podman image='i'/></bundle>";
    let on_far = "<rsc_location id='l' rsc='slow' node='far' score='INFINITY'/>";
    let not_far = "<rsc_location id='l' rsc='web' node='far' score='-INFINITY'
        resource-discovery='never'/>";
    for (more, constraints, hangs) in [
        (bundle, "", "start slow"),
        (&format!("{REMOTE}{SLOW}"), on_far, "start slow"),
        (REMOTE, not_far, "start far"),
    ] {
        let site = granted_beside(more, constraints, hangs);
        assert_eq!(count(&site, "start web"), 1, "{more}: {:?}", site.log);
    }
}

#[test]
fn a_takeover_on_a_remote_node_waits_for_its_connection() {
    let on_far = "<rsc_location id='l' rsc='web' node='far' score='INFINITY'/>";
    let mut site = granted_beside(REMOTE, on_far, "start far");
    assert_eq!(count(&site, "start web"), 0, "{:?}", site.log);
    all_but(&mut site, "");
    assert_eq!(count(&site, "start web on far"), 1, "{:?}", site.log);
}

#[test]
fn groups_sets_tags_templates_and_capacity_join_resources() {
    let needs = |id| {
        let pair = format!("<nvpair id='p{id}' name='cpu' value='1'/>");
        dummy(id, &format!("<utilization id='u{id}'>{pair}</utilization>"))
    };
    let [a, b, c, alone] = ["a", "b", "c", "alone"].map(|id| dummy(id, ""));
    let rivals = ["e", "f"].map(needs).concat();
    let text = format!(
        "<cib validate-with='pacemaker-3.9'><configuration><crm_config><cluster_property_set id='o'>
        <nvpair id='p' name='placement-strategy' value='balanced'/></cluster_property_set>
        </crm_config><nodes/><resources><template id='t' class='lsb' type='x'/>{alone}{rivals}
        <group id='g'>{a}{b}</group><clone id='k'>{c}</clone><primitive id='d' template='t'/>
        </resources><tags><tag id='x'><obj_ref id='k'/></tag></tags><constraints>
        <rsc_order id='c1' first='b' then='x'/><rsc_ticket id='c2' ticket='u'><resource_set id='s'>
        <resource_ref id='t'/><resource_ref id='k'/></resource_set></rsc_ticket>
        <rsc_colocation id='c3' score='1'><resource_set id-ref='s'/></rsc_colocation>
        </constraints></configuration><status/></cib>"
    );
    let (mut doc, now) = (Document::parse(text).unwrap(), Moment::from_epoch(0, 0).unwrap());
    let all = tierce_scheduler::schedule(&mut doc, now).unwrap().families();
    assert!(["b", "c:1", "d"].iter().all(|name| all.family(name) == all.family("a")));
    assert_eq!(all.family("e"), all.family("f"));
    assert!(["a", "e"].iter().all(|name| all.family(name) != all.family("alone")));
    assert_eq!((all.family("removed"), all.ticket("a")), (None, Some("u")));
}

#[test]
fn a_release_does_not_interrupt_a_stop_whose_history_was_erased() {
    let mut site = settled("", "");
    lose(&mut site);
    let Order::Operation(stop) = &site.orders[&site.order_of("web")] else { panic!() };
    let (node, rsc) = (stop.record.node.clone(), stop.record.rsc.clone());
    site.write(&[Change::Forget { node, instance: rsc.clone(), rsc }]);
    lose(&mut site);
    assert!(count(&site, "interrupt") == 0 && !released(&site, "t"), "{:?}", site.log);
    all_but(&mut site, "");
    assert!(released(&site, "t"), "{:?}", site.log);
}

#[test]
fn hanging_operations_of_others_do_not_use_up_the_limits_of_a_takeover() {
    let names = || (0..40).map(|n| format!("slow{n}"));
    let many: String = names().map(|id| dummy(&id, "")).collect();
    for constraints in [String::new(), names().map(|id| under("u", &id)).collect()] {
        let site = granted_beside(&many, &constraints, "start slow");
        assert_eq!(count(&site, "start web"), 1, "{:?}", site.log);
        assert!(site.orders.len() <= 2 * tierce_controller::limits::PER_NODE);
    }
}

#[test]
fn a_slow_release_delays_neither_the_release_nor_the_takeover_of_another_ticket() {
    for (more, rsc, hangs) in [(SLOW, "slow", "stop slow"), (COPIES, "copies", "stop db")] {
        let mut site = settled(more, &under("u", rsc));
        set(&mut site, "u", false);
        all_but(&mut site, hangs);
        site.log.clear();
        lose(&mut site);
        all_but(&mut site, hangs);
        assert_eq!(count(&site, "interrupt"), 0, "{:?}", site.log);
        assert!(released(&site, "t"), "{:?}", site.log);
        set(&mut site, "t", true);
        all_but(&mut site, hangs);
        assert!(count(&site, "start web") == 1 && !released(&site, "u"), "{:?}", site.log);
        all_but(&mut site, "");
        assert!(released(&site, "u") && site.controller.is_idle(), "{:?}", site.log);
        assert_eq!(count(&site, hangs), 0, "{:?}", site.log);
    }
}

/// Tickets come and go, and operations hang. The test keeps its own list of what may run.
#[test]
fn at_random_orders_hold_and_a_ticket_is_released_only_when_nothing_runs_under_it() {
    let tickets = [("t", ["web", "a"]), ("u", ["b", "c"])];
    let more = ["a", "b", "c", "d"].map(|id| dummy(id, "")).concat();
    for seed in 0..150 {
        let mut random = crate::site::random(seed);
        let mut orders = vec![("web", "a"), ("b", "c"), ("d", "b"), ("a", "c")];
        orders.retain(|_| random(2) == 0);
        let order =
            |(a, b): &(&str, &str)| format!("<rsc_order id='{a}{b}' first='{a}' then='{b}'/>");
        let tied = [under("t", "a"), under("u", "b"), under("u", "c")];
        let mut site = site(&more, &orders.iter().map(order).chain(tied).collect::<String>());
        // A resource is in `active` from the order to start it until its stop has succeeded.
        let (mut active, mut up) = (BTreeSet::new(), BTreeSet::new());
        let (mut granted, mut releasing) = ([true; 2], [false; 2]);
        for turn in 0..200 {
            let (seen, which) = (site.log.len(), random(2));
            match if turn < 120 { random(8) } else { 7 } {
                0 if !releasing[which] => {
                    (releasing[which], granted[which]) = (granted[which], !granted[which]);
                    set(&mut site, tickets[which].0, granted[which]);
                }
                1 => site.step(Input::Changed { why: "an attribute".to_owned() }),
                2 | 3 => pass(&mut site),
                _ if site.orders.is_empty() => {}
                _ => {
                    let (&call, order) = site.orders.iter().nth(random(site.orders.len())).unwrap();
                    let Order::Operation(o) = order else { panic!("{seed}: {:?}", site.log) };
                    match o.record.task {
                        Task::Start => up.insert(o.record.rsc.clone()),
                        Task::Stop => active.remove(&o.record.rsc),
                        _ => false,
                    };
                    site.answer(call);
                }
            }
            for line in &site.log[seen..] {
                let in_order = match line.split(' ').collect::<Vec<_>>()[..] {
                    ["start", rsc, ..] => {
                        active.insert(rsc.to_owned())
                            && orders.iter().all(|(a, b)| *b != rsc || up.contains(*a))
                    }
                    ["stop", rsc, ..] => {
                        up.remove(rsc);
                        orders.iter().all(|(a, b)| *a != rsc || !active.contains(*b))
                    }
                    _ => true,
                };
                assert!(in_order, "{seed}: {line}: {orders:?} {:?}", site.log);
            }
            for (at, (ticket, parts)) in tickets.iter().enumerate() {
                releasing[at] &= !released(&site, ticket);
                let runs = parts.iter().any(|rsc| active.contains(*rsc));
                assert!(granted[at] || releasing[at] || !runs, "{seed}: {:?}", site.log);
            }
            site.told.clear();
        }
        assert!(releasing == [false; 2] && site.controller.is_idle(), "{seed}: {:?}", site.log);
    }
}

#[test]
fn a_new_plan_takes_no_stop_or_demotion_under_way_for_done() {
    for hangs in ["stop db", "demote db"] {
        let mut site = settled(COPIES, &under("u", "copies"));
        let (node, name, value) = ("n1".to_owned(), "master-db".to_owned(), Some("9".to_owned()));
        site.write(&[Change::Attribute { node, name, value }]);
        site.step(Input::Changed { why: "a score".to_owned() });
        all_but(&mut site, "");
        set(&mut site, "u", false);
        all_but(&mut site, hangs);
        site.step(Input::Changed { why: "an attribute".to_owned() });
        all_but(&mut site, hangs);
        assert!(!released(&site, "u"), "{hangs}: {:?}", site.log);
        all_but(&mut site, "");
        assert!(released(&site, "u"), "{hangs}: {:?}", site.log);
        let counts = ["interrupt", "demote db", "stop db"].map(|order| count(&site, order));
        assert_eq!(counts, [0, 1, 2], "{hangs}: {:?}", site.log);
    }
}
