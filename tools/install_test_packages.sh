#!/usr/bin/env bash
# Install the Debian packages without which some tests are skipped: servers, a browser, and tools that make roots.
# The tests start servers of their own, so none is started here. This changes the machine; it is meant for a machine or container of CI.
set -euo pipefail

missing=()
services=()
command -v mmdebstrap >/dev/null || missing+=(mmdebstrap)
command -v ip >/dev/null || missing+=(iproute2)
command -v ssh-keygen >/dev/null || missing+=(openssh-client)
command -v gpg-agent >/dev/null || missing+=(gpg gpg-agent)
command -v zsh >/dev/null || missing+=(zsh)
command -v fish >/dev/null || missing+=(fish)
command -v groff >/dev/null || missing+=(groff-base)
command -v strace >/dev/null || missing+=(strace)
command -v curl >/dev/null || missing+=(curl)
command -v chromium >/dev/null || missing+=(chromium)
command -v pdftotext >/dev/null || missing+=(poppler-utils)
command -v mariadbd >/dev/null || missing+=(mariadb-server)
command -v redis-server >/dev/null || missing+=(redis-server)
command -v cc >/dev/null || missing+=(gcc)
command -v javac >/dev/null || missing+=(default-jdk-headless)
command -v swtpm >/dev/null || missing+=(swtpm libtss2-esys-3.0.2-0 libtss2-rc0 libtss2-tcti-swtpm0)
command -v systemd-creds >/dev/null || missing+=(systemd)
command -v systemd-nspawn >/dev/null || missing+=(systemd-container)
command -v sudo >/dev/null || missing+=(sudo)
[[ -x /usr/sbin/needrestart ]] || missing+=(needrestart)
/usr/bin/python3 -c 'import ensurepip' 2>/dev/null || missing+=(python3-venv)
[[ -d /usr/lib/postgresql ]] || missing+=(postgresql)
command -v gunicorn >/dev/null || missing+=(gunicorn)
php -r 'exit((int) !class_exists("mysqli"));' 2>/dev/null || missing+=(php-cli php-mysql)
[[ -x /usr/sbin/nginx ]] || { missing+=(nginx); services+=(nginx); }
[[ -x /usr/sbin/haproxy ]] || { missing+=(haproxy); services+=(haproxy); }
[[ -f /usr/share/java/postgresql.jar ]] || missing+=(libpostgresql-jdbc-java)
command -v ssss-split >/dev/null || missing+=(ssss)
[[ -x /usr/sbin/sshd ]] || { missing+=(openssh-server); services+=(ssh); }
# Its dependency on a web server is met by nginx.
[[ -d /usr/share/lemonldap-ng/portal ]] || {
    missing+=(liblemonldap-ng-portal-perl libcrypt-openssl-bignum-perl libstring-random-perl libio-string-perl)
    missing+=(libgd-securityimage-perl libimage-magick-perl) # it does not start without its captcha
    services+=(liblemonldap-ng-{portal,handler}-perl.timer)
}
command -v ldapmodify >/dev/null || missing+=(ldap-utils)
[[ -x /usr/sbin/slapd ]] || { missing+=(slapd); services+=(slapd); }
[[ -x /usr/sbin/ns-slapd ]] || missing+=(389-ds-base python3-lib389)
[[ -x /usr/sbin/samba ]] || { missing+=(samba); services+=(smbd nmbd samba-ad-dc); }
[[ -d /usr/share/samba/setup ]] || missing+=(samba-ad-provision samba-dsdb-modules samba-vfs-modules)
# After Debian 12, the domain controller is a package of its own.
[[ -x /usr/sbin/samba ]] || grep -q bookworm /etc/os-release || missing+=(samba-ad-dc)
((${#missing[@]})) || exit 0
if [[ $(id -u) != 0 ]]; then
    echo "run: sudo apt-get install -y ${missing[*]}" >&2
    exit 1
fi
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
if [[ ! -e /usr/sbin/policy-rc.d ]]; then
    trap 'rm /usr/sbin/policy-rc.d' EXIT
    printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
    chmod +x /usr/sbin/policy-rc.d
fi
install=(apt-get -qq -o Dpkg::Use-Pty=0 install -y --no-install-recommends "${missing[@]}")
"${install[@]}" >/dev/null 2>&1 || { apt-get -qq update && "${install[@]}" >/dev/null; }
# At the next boot, these would listen on every interface.
((${#services[@]} == 0)) || systemctl --quiet disable "${services[@]}"
