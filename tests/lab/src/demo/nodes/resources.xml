<resources>
  <primitive id="power" class="stonith" type="fence_demo">
    <instance_attributes id="power-params">
      <nvpair id="power-hosts" name="pcmk_host_list" value="london-1 london-2 london-3"/>
    </instance_attributes>
    <operations>
      <op id="power-monitor" name="monitor" interval="60s" timeout="20s"/>
    </operations>
  </primitive>
  <primitive id="app" class="ocf" provider="tierce" type="demo-service">
    <meta_attributes id="app-meta">
      <nvpair id="app-stickiness" name="resource-stickiness" value="100"/>
    </meta_attributes>
    <operations>
      <op id="app-monitor" name="monitor" interval="10s" timeout="20s"/>
    </operations>
  </primitive>
</resources>
