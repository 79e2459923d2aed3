# deploy/package calls this. It defines tierce (the project) and binaries (the built programs).
Name: tierce
Version: %{version}
Release: 1
Summary: Decides which of several sites may run a service
License: Apache-2.0
Requires: dbus
Requires: systemd

# The programs are stripped already, and pages are packed below.
%global __os_install_post %{nil}
%global debug_package %{nil}

%description
One service, two data centres, and a vote in a third place: Tierce grants each
ticket to one site, moves the service with its addresses, routes and names
there, and never lets two sites run it at once. Nothing in this package starts
before it has a configuration.

%package lab
Summary: Demo and network lab for Tierce
Requires: tierce = %{version}

%description lab
This package provides "tierce demo", "tierce lab" and "tierce drill run lab".
They build a cluster on one machine, with its own name servers and routers,
and test it with faults. Sites and arbitrators do not need it.

%install
DESTDIR=%{buildroot} %{tierce}/deploy/install %{binaries}
DESTDIR=%{buildroot} PACKAGE=tierce-lab %{tierce}/deploy/install %{binaries}
cd %{buildroot}
find .%{_mandir} -type f -exec gzip -9n {} +
find .%{_mandir} -type l | while read -r page; do
	ln -sf "$(readlink "$page").gz" "$page.gz" && rm "$page"
done
# The scripts in restart.d are programs, which rpmlint refuses as configuration.
find . ! -type d ! -name 'tierce-lab*' |
	sed -e 's/^\.//' -e '/restart\.d/b' \
		-e 's/^.etc.[ln]/%%config(noreplace) &/' >%{_builddir}/files

%files -f %{_builddir}/files
%dir /etc/tierce

%files lab
%{_bindir}/tierce-lab
%{_mandir}/man1/tierce-lab*

%post
systemd-sysusers tierce.conf
systemd-tmpfiles --create tierce.conf
systemctl daemon-reload || :
# What is enabled starts with the machine once it has a configuration.
if [ "$1" = 1 ]; then systemctl enable tierce-agent tierce-gate tierce-arbitrator || :; fi
if [ "$1" -gt 1 ]; then %{_datadir}/tierce/restart-daemons; fi

%preun
# In this order: the agent gives its tickets up, and the guard ends only when it guards none.
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
	# A drill that is under way takes its ticket home while there are agents.
	systemctl stop tierce-drill.timer tierce-drill.service || exit 1
	for service in tierce-agent tierce-guard tierce-arbitrator; do
		systemctl stop $service || exit 1
	done
fi
if [ "$1" = 0 ]; then
	tierce-agent release-units || exit 1
	rm -f /run/systemd/system/*.d/tierce-data.conf
	systemctl disable tierce-agent tierce-gate tierce-guard tierce-arbitrator tierce-drill.timer || :
fi

%changelog
* Tue Dec 22 2026 Tierce <tierce@localhost> - %{version}-1
- What changed is in the project's history.
