<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Tierce</short>
  <description>Sites and arbitrators of Tierce speak QUIC to each other (9930).</description>
  <port protocol="udp" port="9930"/>
</service>
