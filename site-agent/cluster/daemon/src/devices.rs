//! Parses the fence devices and the fencing topology of a CIB, and tests the devices.

use std::collections::BTreeMap;

use tierce_cib::ids::IdIndex;
use tierce_cib::nvset::NvPairs;
use tierce_cib::rules::RuleContext;
use tierce_cib::values::is_true;
use tierce_cib::views::resources::is_disabled;
use tierce_cib::xml::{Document, Element};
use tierce_fencing::{
    Action, Device, Fencer, FencerSettings, FencingError, FencingLevel, LevelTarget, Request,
    Verdict,
};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::limits::MANUAL_FENCE_ACTION_TIMEOUT;
use crate::view::{FenceTestResult, FenceTestSubject};

pub(crate) struct CibFencingConfig {
    pub(crate) devices: Vec<Device>,
    pub(crate) levels: Vec<FencingLevel>,
    /// One message for each device or level that could not be parsed, and is therefore missing from
    /// `devices` or `levels`.
    pub(crate) errors: Vec<String>,
}

pub(crate) fn parse_fencing_config(doc: &Document) -> CibFencingConfig {
    let ids = IdIndex::new(doc);
    let configuration = doc.root().child("configuration");
    let resources = configuration.and_then(|c| c.child("resources"));
    let elements = resources.iter().flat_map(|r| r.descendants());
    let stonith =
        { elements }.filter(|e| e.name() == "primitive" && e.attr("class") == Some("stonith"));
    let (mut devices, mut errors) = (Vec::new(), Vec::new());
    for primitive in stonith {
        match parse_fence_device(primitive, &ids) {
            Ok(device) => devices.push(device.with_disabled(is_disabled(doc, primitive, &ids))),
            Err(e) => errors.push(e.to_string()),
        }
    }
    let levels = configuration.and_then(|c| c.child("fencing-topology"));
    let levels = levels.iter().flat_map(|t| t.children_named("fencing-level"));
    let levels = levels.filter_map(|level| {
        let parsed = parse_fencing_level(level);
        if parsed.is_none() {
            let id = level.id().unwrap_or_default();
            errors.push(format!("fencing-level {id} needs an index, and target or target-pattern"));
        }
        parsed
    });
    let levels = levels.collect();
    CibFencingConfig { devices, levels, errors }
}

/// Returns the fence devices in the CIB. Devices that cannot be parsed are silently left out;
/// `fencing_config_errors` reports them.
pub fn parse_fence_devices(doc: &Document) -> Vec<Device> {
    parse_fencing_config(doc).devices
}

/// Validates the devices and the topology without contacting any device.
pub fn fencing_config_errors(doc: &Document) -> Vec<String> {
    let CibFencingConfig { devices, levels, mut errors } = parse_fencing_config(doc);
    let invalid = devices.iter().filter_map(|device| {
        let failure = tierce_fencing::validate_device(device).err()?;
        Some(format!("fence device {}: {}", device.name(), failure.message))
    });
    errors.extend(invalid);
    errors.extend(tierce_fencing::plan_fencings(devices, levels, &[]).err().map(|e| e.to_string()));
    errors
}

fn parse_fence_device<'a>(
    primitive: Element<'a>,
    ids: &IdIndex<'a>,
) -> Result<Device, FencingError> {
    let rule_context = RuleContext::default();
    let pairs = NvPairs::from_element(primitive, "instance_attributes", ids, &rule_context);
    let parameters: BTreeMap<&str, &str> = pairs.iter().collect();
    Device::new(primitive.id().unwrap_or(""), primitive.attr("type").unwrap_or(""), parameters)
}

fn parse_fencing_level(level: Element<'_>) -> Option<FencingLevel> {
    let target = match (level.attr("target"), level.attr("target-pattern")) {
        (Some(node), None) => LevelTarget::Node(node.to_owned()),
        (None, Some(pattern)) => LevelTarget::Pattern(pattern.to_owned()),
        _ => return None,
    };
    let devices = level.attr("devices")?.split(',').map(|d| d.trim().to_owned()).collect();
    Some(FencingLevel { target, index: level.attr("index")?.parse().ok()?, devices })
}

/// Reads `stonith-enabled` or `fencing-enabled`. The default is true.
pub(crate) fn is_fencing_enabled(doc: &Document) -> bool {
    let configuration = doc.root().child("configuration");
    let options = configuration.and_then(|c| c.child("crm_config"));
    let mut pairs = options.iter().flat_map(|o| o.descendants()).filter(|e| e.name() == "nvpair");
    let is_option =
        |e: &Element<'_>| matches!(e.attr("name"), Some("stonith-enabled" | "fencing-enabled"));
    pairs.find(is_option).is_none_or(|pair| is_true(pair.attr("value")))
}

/// Monitors each enabled device and queries the power state of each node. `nodes` pairs each name
/// with whether that node is running. The test creates its own `Fencer`s, so that a real fencing
/// does not queue behind it.
pub(crate) async fn test_devices_and_power_queries(
    settings: FencerSettings,
    doc: Document,
    nodes: Vec<(String, bool)>,
) -> Vec<FenceTestResult> {
    let CibFencingConfig { devices, levels, errors } = parse_fencing_config(&doc);
    let mut results: Vec<FenceTestResult> = errors
        .into_iter()
        .map(|reason| FenceTestResult::new_failed(FenceTestSubject::Configuration, &reason))
        .collect();
    let fencer = || Fencer::new(settings.clone(), devices.clone(), levels.clone());
    // The monitors and the power queries get separate fencers, because within one fencer a power
    // query interrupts a running monitor.
    let (monitor_fencer, power_fencer) = match (fencer(), fencer()) {
        (Ok(monitor_fencer), Ok(power_fencer)) => (monitor_fencer, power_fencer),
        (Err(e), _) | (_, Err(e)) => {
            return vec![FenceTestResult::new_failed(FenceTestSubject::Configuration, &e)];
        }
    };
    let mut tasks = JoinSet::new();
    for device in devices.iter().filter(|device| !device.is_disabled()) {
        let (fencer, name) = (monitor_fencer.clone(), device.name().to_owned());
        tasks.spawn(async move {
            let subject = FenceTestSubject::Device(name.clone());
            match timeout(MANUAL_FENCE_ACTION_TIMEOUT, fencer.monitor_device(&name)).await {
                Ok(Ok(Ok(()))) => FenceTestResult::new_passed(subject, "it answers"),
                Ok(Ok(Err(failure))) => FenceTestResult::new_failed(subject, &failure),
                Ok(Err(e)) => FenceTestResult::new_failed(subject, &e),
                Err(_) => FenceTestResult::new_failed(
                    subject,
                    &format!("no answer within {MANUAL_FENCE_ACTION_TIMEOUT:?}"),
                ),
            }
        });
    }
    for (node, is_running) in nodes {
        let fencer = power_fencer.clone();
        tasks.spawn(async move { test_power_query(&fencer, &node, is_running).await });
    }
    results.extend(tasks.join_all().await);
    results.sort_by(|a, b| a.subject.cmp(&b.subject));
    results
}

async fn test_power_query(fencer: &Fencer, node: &str, is_running: bool) -> FenceTestResult {
    let subject = FenceTestSubject::Node(node.to_owned());
    if !fencer.fencing_plan_for(node).can_prove_off {
        return FenceTestResult::new_failed(subject, "no device could prove that it is off");
    }
    let outcome = fencer
        .fence(Request::new(node, Action::Status, "a test", MANUAL_FENCE_ACTION_TIMEOUT))
        .await;
    match outcome.verdict {
        Verdict::Alive(observation) => FenceTestResult::new_passed(
            subject,
            &format!("it has power, says {}", observation.device),
        ),
        Verdict::Dead(_) if is_running => FenceTestResult::new_failed(
            subject,
            "it runs, but its plug is off: the device is for another machine",
        ),
        Verdict::Dead(_) => FenceTestResult::new_passed(subject, "it is off"),
        Verdict::Unknown(_) => match outcome.attempts.iter().rfind(|tried| tried.result.is_err()) {
            Some(attempt) => FenceTestResult::new_failed(subject, attempt),
            None => FenceTestResult::new_failed(subject, "no device reports its power state"),
        },
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn valid_devices_and_levels_parse_and_invalid_ones_are_reported() {
        let text = concat!(
            r#"<cib><configuration><crm_config/><resources>
<primitive id="ipmi1" class="stonith" type="fence_ipmilan"><instance_attributes id="a">
<nvpair id="b" name="ip" value="10.0.0.9"/><nvpair id="c" name="pcmk_host_list" value="n1"/>"#,
            r#"</instance_attributes></primitive>
<primitive id="odd" class="stonith" type="/bin/sh"/></resources>
<fencing-topology><fencing-level id="l" target="n1" index="1" devices="ipmi1"/>
<fencing-level id="m" target-attribute="rack" target-value="1" index="1" devices="ipmi1"/>"#,
            "</fencing-topology>
</configuration></cib>",
        );
        let doc = Document::parse(text).unwrap();
        let CibFencingConfig { devices, levels, errors } = parse_fencing_config(&doc);
        assert_eq!(devices.iter().map(Device::name).collect::<Vec<_>>(), ["ipmi1"]);
        assert_eq!(levels.len(), 1);
        assert!(
            errors.len() == 2 && errors[0].contains("odd") && errors[1].contains("level m"),
            "{errors:?}"
        );
        assert!(is_fencing_enabled(&doc));
    }

    #[test]
    fn stopped_device_is_not_used_and_its_level_is_skipped_as_a_whole() {
        let role = |role: &str| {
            let pair = format!("<nvpair name='target-role' value='{role}'/>");
            format!("<meta_attributes>{pair}</meta_attributes>")
        };
        let device = |id: &str, meta: &str| {
            format!(
                "<primitive id='{id}' class='stonith' type='fence_apc'>{meta}<instance_attributes>\
                 <nvpair name='pcmk_host_list' value='n1 n2'/></instance_attributes></primitive>"
            )
        };
        let in_stopped_clone =
            |device| format!("<clone id='x'>{}{device}</clone>", role("Stopped"));
        for (device_a, expected) in [
            (device("a", ""), ["a+b c", "a b c"]),
            (device("a", &role("Stopped")), ["c", "b c"]),
            (in_stopped_clone(device("a", "")), ["c", "b c"]),
            (in_stopped_clone(device("a", &role("Started"))), ["a+b c", "a b c"]),
        ] {
            let text = format!(
                "<cib><configuration><resources>{device_a}{}{}</resources><fencing-topology>\
                 <fencing-level target='n1' index='1' devices='a,b'/>\
                 <fencing-level target='n1' index='2' devices='c'/>\
                 </fencing-topology></configuration></cib>",
                device("b", ""),
                device("c", "")
            );
            let CibFencingConfig { devices, levels, .. } =
                parse_fencing_config(&Document::parse(text).unwrap());
            let plans = tierce_fencing::plan_fencings(devices, levels, &["n1", "n2"]).unwrap();
            let format_level = |level: &Vec<(String, String)>| {
                level.iter().map(|(device, _)| device.as_str()).collect::<Vec<_>>().join("+")
            };
            let levels = plans.iter().map(|plan| plan.levels.iter().map(format_level));
            let levels: Vec<_> = levels.map(|names| names.collect::<Vec<_>>().join(" ")).collect();
            assert_eq!(levels, expected, "{device_a}");
        }
    }
}
