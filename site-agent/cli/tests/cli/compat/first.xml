<cib validate-with="pacemaker-3.9" admin_epoch="0" epoch="1" num_updates="0">
  <configuration>
    <crm_config>
      <cluster_property_set id="cib-bootstrap-options">
        <nvpair id="quick-election" name="dc-deadtime" value="3s"/>
      </cluster_property_set>
    </crm_config>
    <nodes/>
    <resources>
      <primitive id="web" class="ocf" provider="pacemaker" type="Dummy">
        <operations><op id="web-monitor" name="monitor" interval="2s" timeout="60s"/></operations>
      </primitive>
    </resources>
    <constraints>
      <rsc_ticket id="web-needs-web" rsc="web" ticket="web" loss-policy="stop"/>
      <rsc_location id="web-1" rsc="web">
        <rule id="web-1-rule" score="20">
          <expression id="web-1-node" attribute="#id" operation="eq" value="1"/>
        </rule>
      </rsc_location>
      <rsc_location id="web-2" rsc="web">
        <rule id="web-2-rule" score="10">
          <expression id="web-2-node" attribute="#id" operation="eq" value="2"/>
        </rule>
      </rsc_location>
    </constraints>
    <rsc_defaults>
      <meta_attributes id="defaults">
        <nvpair id="stickiness" name="resource-stickiness" value="100"/>
      </meta_attributes>
    </rsc_defaults>
  </configuration>
  <status/>
</cib>
