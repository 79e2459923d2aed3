#!/bin/bash
# clients.sh FOLDER ADDRESS: a name server, PgBouncer and two clients, for clients.rs.
#
# FOLDER has the page's set-ups in `libpq` and `pgbouncer.ini`. For each acknowledged write, a
# client adds the server's address to FOLDER/CLIENT.written.
set -eu
cd "$1"
secret=$(head -c 32 /dev/urandom | base64)
install -m 600 /dev/null dns.key
echo "key \"tierce\" { algorithm hmac-sha256; secret \"$secret\"; };" >dns.key

cat >example.net.zone <<END
@ 1 SOA ns admin 1 60 60 60 1
@ 1 NS ns
ns 1 A $2
END
cat >knot.conf <<END
server:
    listen: $2@53
    rundir: $PWD
database:
    storage: $PWD
key:
  - id: tierce
    algorithm: hmac-sha256
    secret: $secret
acl:
  - id: sites
    key: tierce
    action: update
zone:
  - domain: example.net
    storage: $PWD
    acl: sites
END
/usr/sbin/knotd -c knot.conf &

# The rig's database is called postgres.
echo "nameserver $2" >resolv.conf
echo '"app" ""' >users
chmod 644 resolv.conf users
sed -i 's/^orders = /&dbname=postgres /' pgbouncer.ini
printf '%s\n' "listen_addr = 127.0.0.1" "unix_socket_dir =" "auth_type = trust" \
	"auth_file = users" "resolv_conf = resolv.conf" "dns_nxdomain_ttl = 1" >>pgbouncer.ini
/usr/sbin/pgbouncer -u postgres pgbouncer.ini &

# The client keeps its connection until a write fails.
write() {
	while sleep 0.05; do
		psql -AtXq "$2 user=app" >>"$1.written" 2>"$1.errors" \
			<<<'insert into t default values returning inet_server_addr() \watch 0.02' || true
	done
}
write libpq "$(cat libpq) dbname=postgres" &
write pgbouncer "host=127.0.0.1 port=6432 dbname=orders"
