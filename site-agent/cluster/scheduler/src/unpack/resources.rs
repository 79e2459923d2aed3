//! Builds the resource tree of primitives, groups, clones and bundles, with templates applied.
//!
//! Meta-attributes take precedence in this order: the resource's own and its template's, those set
//! on its ancestors, `rsc_defaults`, and the parent's defaults. Clone instances are separate
//! resources that share one XML element.

use std::cmp::Reverse;
use std::collections::HashMap;

use tierce_cib::nvset::NvPairs;
use tierce_cib::rules::{RuleAgent, RuleContext};
use tierce_cib::values::{self, INFINITY};
use tierce_cib::views::resources::attribute_sets;
use tierce_cib::xml::Element;

use crate::Error;
use crate::action::Task;
use crate::arena::RscIx;
use crate::facts::Facts;
use crate::model::{MultipleActive, OpConfig, Requires, Resource, ResourceKind, Role};
use crate::status::RscStatus;
use crate::unpack::UnpackedCluster;

/// Keeps a typo in `clone-max` from exhausting memory.
const MAX_CLONE_INSTANCES: i64 = 10_000;

impl<'a> UnpackedCluster<'a> {
    pub(super) fn unpack_resources(
        &mut self,
        configuration: Option<Element<'a>>,
    ) -> Result<(), Error> {
        let Some(section) = configuration.and_then(|c| c.child("resources")) else { return Ok(()) };
        let unfences = |e: Element<'a>| {
            e.attr("class") == Some("stonith")
                && crate::implied::direct_meta_attribute(e, "provides") == Some("unfencing")
        };
        self.unfencing_enabled =
            self.options.fencing_enabled && section.descendants().any(unfences);
        for t in section.children_named("template") {
            if let Some(id) = t.id() {
                self.template_users.entry(id).or_default();
            }
        }
        let templates: HashMap<&'a str, Element<'a>> =
            section.children_named("template").filter_map(|t| t.id().map(|id| (id, t))).collect();
        for xml in section.children() {
            match xml.name() {
                "primitive" | "group" | "clone" | "master" | "bundle" => {
                    let rsc = self.unpack_resource(xml, None, None, &templates)?;
                    self.top_level_rscs.push(rsc);
                }
                _ => {}
            }
        }
        let rscs = &self.facts.rscs;
        self.facts.top_level_rscs.sort_by_key(|r| Reverse(rscs[*r].priority));
        self.link_containers_and_connections();
        Ok(())
    }

    /// Adds the resource that `xml` defines, and recursively its group members, clone instances or
    /// bundle replicas.
    pub(crate) fn unpack_resource(
        &mut self,
        xml: Element<'a>,
        parent: Option<RscIx>,
        instance: Option<u32>,
        templates: &HashMap<&'a str, Element<'a>>,
    ) -> Result<RscIx, Error> {
        let base = xml.id().unwrap_or("");
        let kind = match xml.name() {
            "group" => ResourceKind::Group,
            "clone" | "master" => ResourceKind::Clone,
            "bundle" => ResourceKind::Bundle,
            _ => ResourceKind::Primitive,
        };
        let template = xml.attr("template").and_then(|t| templates.get(t).copied());
        if let Some(name) = xml.attr("template")
            && parent.is_none_or(|p| {
                self.rscs[p].children.is_empty() || self.rscs[p].kind == ResourceKind::Group
            })
            && instance.is_none_or(|i| i == 0)
        {
            self.template_users.entry(name).or_default().push(base);
        }
        let attr = |name: &str| {
            xml.attr(name).or_else(|| template.and_then(|t| t.attr(name))).unwrap_or("")
        };
        let mut rsc = Resource::new(base, xml, kind);
        rsc.template = template;
        rsc.parent = parent;
        rsc.instance_number = instance;
        (rsc.class, rsc.provider, rsc.agent) = (attr("class"), attr("provider"), attr("type"));
        if let Some(n) = instance {
            rsc.id = format!("{base}:{n}");
        }
        self.resolve_meta_attributes(&mut rsc);
        let status = self.set_fields_from_meta_attributes(&mut rsc, xml.name() == "master");
        self.unpack_operations(&mut rsc);
        if kind == ResourceKind::Primitive {
            let mut needs = NvPairs::default();
            needs.merge_sets(
                attribute_sets(xml, template, "utilization"),
                &self.id_index,
                &self.rule_context(),
            );
            for (name, value) in needs.iter() {
                rsc.utilization.insert(name, values::parse_leading_integer(value).unwrap_or(0));
            }
            self.has_fence_device |= rsc.is_fence_device;
        }
        let id = rsc.id.clone();
        let ix = self.rscs.push(rsc);
        self.status.rscs.push(status);
        self.rsc_by_id.insert(id, ix);
        if let Some(p) = parent {
            self.rscs[p].children.push(ix);
        }
        match kind {
            ResourceKind::Group => {
                for child in xml.children_named("primitive") {
                    self.unpack_resource(child, Some(ix), instance, templates)?;
                }
            }
            ResourceKind::Clone => self.create_clone_instances(ix, templates)?,
            ResourceKind::Bundle => self.unpack_replicas(ix, templates)?,
            ResourceKind::Primitive => {}
        }
        Ok(ix)
    }

    fn create_clone_instances(
        &mut self,
        clone: RscIx,
        templates: &HashMap<&'a str, Element<'a>>,
    ) -> Result<(), Error> {
        let xml = self.rscs[clone].xml;
        let Some(inner) = xml.children().find(|c| matches!(c.name(), "primitive" | "group")) else {
            return Err(Error::InvalidConfig {
                reason: "a clone must contain a primitive or a group".into(),
                location: format!("clone id={}", xml.id().unwrap_or("")),
            });
        };
        let is_system_service = |e: Element<'a>| {
            matches!(e.attr("class"), Some("lsb" | "systemd" | "service" | "upstart"))
        };
        if self.rscs[clone].globally_unique
            && (is_system_service(inner)
                || inner.children_named("primitive").any(is_system_service))
        {
            // Agents of these classes cannot distinguish instances, so the clone must be anonymous.
            let nodes = self.nodes.len() as u32;
            let r = &mut self.rscs[clone];
            r.globally_unique = false;
            r.clone_node_max = 1;
            r.clone_max = r.clone_max.min(nodes);
        }
        let max = self.rscs[clone].clone_max;
        if i64::from(max) > MAX_CLONE_INSTANCES {
            return Err(Error::InvalidConfig {
                reason: format!("clone-max is more than {MAX_CLONE_INSTANCES}"),
                location: format!("clone id={}", xml.id().unwrap_or("")),
            });
        }
        for n in 0..max.max(1) {
            let instance = self.unpack_resource(inner, Some(clone), Some(n), templates)?;
            if max == 0 {
                // With `clone-max=0`, this instance exists only to represent one that is still
                // running.
                let mut resources = vec![instance];
                resources.extend(self.rscs[instance].children.clone());
                for r in resources {
                    self.status[r].removed = true;
                }
            }
        }
        let top = self.top_level_of(clone);
        for e in std::iter::once(inner).chain(inner.children_named("primitive")) {
            if let Some(id) = e.id() {
                self.clone_by_member_id.insert(id, top);
            }
        }
        Ok(())
    }

    /// Adds an instance beyond `clone-max`, for history that fits no configured instance. The new
    /// instance is marked as removed.
    pub(super) fn create_surplus_instance(&mut self, clone: RscIx) -> Result<RscIx, Error> {
        let number = self.rscs[clone].children.len() as u32;
        let first = self.rscs[clone].children[0];
        let xml = self.rscs[first].xml;
        let templates = self.templates_by_id();
        let ix = self.unpack_resource(xml, Some(clone), Some(number), &templates)?;
        let mut resources = vec![ix];
        resources.extend(self.rscs[ix].children.clone());
        for r in resources {
            self.status[r].removed = true;
        }
        Ok(ix)
    }

    fn templates_by_id(&self) -> HashMap<&'a str, Element<'a>> {
        self.doc
            .root()
            .child("configuration")
            .and_then(|c| c.child("resources"))
            .iter()
            .flat_map(|r| r.children_named("template"))
            .filter_map(|t| t.id().map(|id| (id, t)))
            .collect()
    }

    fn resolve_meta_attributes(&self, rsc: &mut Resource<'a>) {
        let mut meta = NvPairs::default();
        let context = RuleContext {
            agent: (rsc.kind == ResourceKind::Primitive).then(|| rsc.agent_spec()),
            ..self.rule_context()
        };
        meta.merge_sets(
            attribute_sets(rsc.xml, rsc.template, "meta_attributes"),
            &self.id_index,
            &context,
        );
        let mut ancestor = rsc.parent;
        while let Some(parent) = ancestor.map(|p| &self.rscs[p]) {
            meta.merge_sets(parent.xml.children_named("meta_attributes"), &self.id_index, &context);
            ancestor = parent.parent;
        }
        // `rsc_defaults` is evaluated again for this resource before the parent's values are
        // inherited, because a rule in it may apply only to this agent.
        if let Some(defaults) = self.rsc_defaults {
            meta.merge_sets(defaults.children_named("meta_attributes"), &self.id_index, &context);
        }
        if let Some(parent) = rsc.parent {
            for (name, value) in self.rscs[parent].meta.iter() {
                meta.insert_if_absent(name, value);
            }
        }
        if rsc.kind == ResourceKind::Clone {
            meta.insert_if_absent("resource-stickiness", "1");
        }
        rsc.meta = meta;
    }

    fn set_fields_from_meta_attributes(
        &self,
        rsc: &mut Resource<'a>,
        is_legacy_master: bool,
    ) -> RscStatus {
        let meta = std::mem::take(&mut rsc.meta);
        let get = |name: &str| meta.get(name);
        // An invalid boolean counts as false, not as the default.
        let flag = |name: &str, default: bool| {
            get(name).map_or(default, |value| values::parse_bool(value) == Some(true))
        };
        rsc.maintenance = flag("maintenance", false) || self.options.maintenance_mode;
        let managed = flag("is-managed", true) && !rsc.maintenance;
        rsc.critical = flag("critical", true);
        rsc.priority = get("priority").and_then(values::parse_score).unwrap_or(0);
        rsc.stickiness = get("resource-stickiness").and_then(values::parse_score).unwrap_or(0);
        rsc.migration_threshold = match get("migration-threshold").and_then(values::parse_score) {
            Some(n) if n >= 0 => n,
            _ => INFINITY,
        };
        rsc.failure_timeout_secs = get("failure-timeout")
            .and_then(values::parse_duration_ms)
            .map_or(0, |ms| (ms / 1000).cast_signed());
        rsc.multiple_active = match get("multiple-active").map(str::to_ascii_lowercase).as_deref() {
            Some("stop_only") => MultipleActive::StopOnly,
            Some("block") => MultipleActive::Block,
            Some("stop_unexpected") => MultipleActive::StopUnexpected,
            _ => MultipleActive::StopStart,
        };
        rsc.stop_unexpected = rsc.multiple_active == MultipleActive::StopUnexpected;
        // A remote node's connection can move without stopping the node's resources. A guest's
        // connection moves with its container.
        let remote = rsc.is_remote_connection();
        let allow_migrate = flag("allow-migrate", remote && get("container").is_none());
        rsc.is_fence_device = rsc.class == "stonith";
        rsc.requires = self.effective_start_requirement(rsc, get("requires"));
        if rsc.kind == ResourceKind::Clone {
            let number = |name: &str, legacy: &str| {
                get(name)
                    .or_else(|| get(legacy))
                    .and_then(values::parse_leading_integer)
                    .map(|n| n.clamp(0, MAX_CLONE_INSTANCES + 1) as u32)
            };
            rsc.clone_node_max = number("clone-node-max", "clone_node_max").unwrap_or(1);
            rsc.clone_max = number("clone-max", "clone_max").unwrap_or_else(|| {
                let known = self.nodes.keys().filter(|n| {
                    let n = &self.nodes[*n];
                    // A bundle node counts only if the `nodes` section lists it or its bundle is
                    // already unpacked.
                    let declared = n.is_configured || self.rsc_by_id.contains_key(n.name.as_ref());
                    !n.is_connection_removed && (!n.is_bundle_node || declared)
                });
                known.count().max(1) as u32
            });
            rsc.clone_min = number("clone-min", "clone-min").unwrap_or(0);
            rsc.globally_unique = flag("globally-unique", rsc.clone_node_max > 1);
            if !rsc.globally_unique {
                rsc.clone_node_max = rsc.clone_node_max.min(1);
            }
            rsc.notify = flag("notify", false);
            rsc.ordered = flag("ordered", false);
            rsc.interleave = flag("interleave", false);
            rsc.promotable = flag("promotable", is_legacy_master);
            rsc.promoted_max = number("promoted-max", "master-max").unwrap_or(1);
            rsc.promoted_node_max = number("promoted-node-max", "master-node-max").unwrap_or(1);
        } else if let Some(p) = rsc.parent {
            let parent = &self.rscs[p];
            rsc.notify = parent.notify;
            rsc.promotable = parent.promotable;
        }
        rsc.target_role = get("target-role").map_or(Role::Unknown, |w| parse_target_role(rsc, w));
        rsc.requested_role = rsc.target_role;
        rsc.meta = meta;
        RscStatus { managed, allow_migrate, ..RscStatus::default() }
    }

    fn effective_start_requirement(&self, rsc: &Resource<'a>, value: Option<&str>) -> Requires {
        let fencing = self.options.fencing_enabled;
        let default = if rsc.is_fence_device || rsc.is_remote_connection() {
            Requires::Quorum
        } else if fencing && self.unfencing_enabled {
            Requires::Unfencing
        } else if fencing {
            Requires::Fencing
        } else {
            Requires::Quorum
        };
        match value.map(str::to_ascii_lowercase).as_deref() {
            Some("nothing") => Requires::Nothing,
            Some("fencing") if fencing && !rsc.is_fence_device => Requires::Fencing,
            Some("unfencing") if fencing && !rsc.is_fence_device => Requires::Unfencing,
            Some("quorum" | "fencing" | "unfencing") => Requires::Quorum,
            _ => default,
        }
    }

    fn unpack_operations(&self, rsc: &mut Resource<'a>) {
        let mut ops: Vec<OpConfig<'a>> = Vec::new();
        for owner in [Some(rsc.xml), rsc.template].into_iter().flatten() {
            let block = owner.child("operations").and_then(|o| self.id_index.resolve_ref(o));
            for raw in block.iter().flat_map(|b| b.children_named("op")) {
                let Some(op) = self.id_index.resolve_ref(raw) else { continue };
                let Some(name) = op.attr("name") else { continue };
                let meta = |key: &str| op_attribute(self, op, key);
                let interval = meta("interval").and_then(values::parse_duration_ms).unwrap_or(0);
                let role = meta("role").and_then(Role::parse);
                let enabled = meta("enabled").is_none_or(|w| values::parse_bool(w) != Some(false));
                // The resource's own operation overrides a template operation with the same name
                // and an equivalent role.
                let kind =
                    |r: Option<Role>| r.filter(|r| !matches!(r, Role::Started | Role::Unpromoted));
                let same = |o: &OpConfig<'a>| o.name == name && kind(o.role) == kind(role);
                if owner != rsc.xml && ops.iter().any(same) {
                    continue;
                }
                ops.push(OpConfig {
                    xml: op,
                    name,
                    task: Task::from_operation_name(name),
                    interval_ms: interval,
                    role,
                    enabled,
                });
            }
        }
        rsc.ops = ops;
    }

    fn link_containers_and_connections(&mut self) {
        let resources: Vec<RscIx> = self.rscs.keys().collect();
        for ix in resources {
            let r = &self.rscs[ix];
            if r.kind != ResourceKind::Primitive || r.instance_number.is_some_and(|n| n > 0) {
                continue;
            }
            let container = r.meta.get("container").and_then(|c| self.rsc_by_id.get(c));
            if let Some(container) = container.copied().filter(|c| *c != ix) {
                self.rscs[ix].container = Some(container);
                self.rscs[container].hosted_resources.push(ix);
            }
            let r = &self.rscs[ix];
            if r.is_remote_connection()
                && let Some(node) = self.node_by_name.get(r.base_id).copied()
            {
                self.rscs[ix].remote_node = Some(node);
                let remote = self.rscs[ix].container.is_none();
                let interval = self.agent_parameters(ix, None, None);
                let interval =
                    interval.get("reconnect_interval").and_then(|i| values::parse_duration_ms(i));
                if let Some(ms) = interval.filter(|ms| *ms > 0) {
                    let r = &mut self.rscs[ix];
                    (r.has_reconnect_interval, r.failure_timeout_secs) =
                        (true, (ms / 1000).cast_signed());
                }
                self.nodes[node].connection = Some(ix);
                // Startup fencing applies to unseen remote nodes as it does to cluster nodes.
                self.status[node].unclean |=
                    remote && self.options.fencing_enabled && self.options.startup_fencing;
            }
        }
        self.link_replicas_to_nodes();
    }
}

/// An XML attribute of the `op` element overrides a meta-attribute of the same name.
pub(super) fn op_attribute<'a>(facts: &Facts<'a>, op: Element<'a>, key: &str) -> Option<&'a str> {
    op.attr(key).or_else(|| {
        NvPairs::from_element(op, "meta_attributes", &facts.id_index, &facts.rule_context())
            .get(key)
    })
}

impl<'a> Resource<'a> {
    pub(crate) fn agent_spec(&self) -> RuleAgent<'a> {
        let provider = (!self.provider.is_empty()).then_some(self.provider);
        RuleAgent { class: self.class, provider, agent_type: self.agent }
    }

    pub(crate) fn is_remote_connection(&self) -> bool {
        self.class == "ocf" && self.provider == "pacemaker" && self.agent == "remote"
    }

    pub(super) fn new(base: &'a str, xml: Element<'a>, kind: ResourceKind) -> Self {
        Self {
            id: base.to_owned(),
            base_id: base,
            xml,
            template: None,
            kind,
            parent: None,
            children: Vec::new(),
            instance_number: None,
            class: "",
            provider: "",
            agent: "",
            meta: NvPairs::default(),
            ops: Vec::new(),
            maintenance: false,
            failure_ignored: false,
            recover_by_demotion: false,
            stop_failed: false,
            start_pending: false,
            pending_op_label: None,
            has_failed_hosted_resource: false,
            stop_unexpected: false,
            critical: true,
            globally_unique: false,
            notify: false,
            ordered: false,
            interleave: false,
            promotable: false,
            is_fence_device: false,
            requires: Requires::Nothing,
            priority: 0,
            stickiness: 0,
            migration_threshold: INFINITY,
            failure_timeout_secs: 0,
            has_reconnect_interval: false,
            multiple_active: MultipleActive::StopStart,
            clone_max: 0,
            clone_node_max: 1,
            clone_min: 0,
            promoted_max: 0,
            promoted_node_max: 0,
            utilization: HashMap::new(),
            container: None,
            hosted_resources: Vec::new(),
            remote_node: None,
            replicas: Vec::new(),
            inner_clone: None,
            recorded_shutdown_lock: None,
            role: Role::Stopped,
            requested_role: Role::Unknown,
            target_role: Role::Unknown,
            running_on: Vec::new(),
            state_known_on: Vec::new(),
            dangling_migrations: Vec::new(),
            history: Vec::new(),
            active_history: Vec::new(),
            id_in_history: None,
        }
    }
}

/// Returns `Unknown` if the value does not restrict the resource: it is invalid, `Started`, or a
/// role that only promotable resources have while `rsc` is not one.
fn parse_target_role(rsc: &Resource<'_>, value: &str) -> Role {
    match Role::parse(value) {
        None | Some(Role::Started) => Role::Unknown,
        Some(role) if role >= Role::Unpromoted && !rsc.promotable => Role::Unknown,
        Some(role) => role,
    }
}
