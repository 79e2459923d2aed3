#!/bin/sh
# A BMC for a machine of pages.sh: OpenIPMI's simulator. Its power-off ends all processes of the
# machine, and takes its link down. Otherwise its namespace would go on answering for a service's
# address. Nothing switches the machine on again.
#
#   bmc.sh FOLDER ADDRESS      FOLDER/pid has the process that the machine ends with
set -eu
cd "$1"
cat >chassis <<END
#!/bin/sh
cd "$1"
case "\$2 \$3 \$4" in
"get power "*) if [ -e off ]; then echo power:0; else echo power:1; fi ;;
"set power 0") kill -KILL "\$(cat pid)"; ip link set "to-${1##*/}" down; touch off ;;
esac
exit 0
END
chmod +x chassis
cat >lan.conf <<END
name "bmc"
set_working_mc 0x20
  startlan 1
    addr $2 623
    priv_limit admin
    allowed_auths_admin none md5
    guid a123456789abcdefa123456789abcdef
  endlan
  chassis_control "$1/chassis 0x20"
  user 1 true "" "none" user 10 none md5
  user 2 true "admin" "secret" admin 10 none md5
END
cat >sim.emu <<END
mc_setbmc 0x20
mc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02 persist_sdr
sel_enable 0x20 1000 0x0a
mc_enable 0x20
END
exec ipmi_sim -n -c lan.conf -f sim.emu -s state </dev/null >bmc.log 2>&1
