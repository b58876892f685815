#!/usr/bin/env bash
# Turns new namespaces into a machine whose files are a copy-on-write view of this machine's.
#
#   boot.sh WORK NAME host SSHD_DIR     boots systemd, with an SSH server for the user `admin`
#   boot.sh WORK NAME control DIR...    waits for commands of the user `ops`, who can read each DIR
#
# WORK has the SSH keys. The kernel's settings are read-only, and no disk is among the devices.
set -euo pipefail
work=$1 name=$2 kind=$3
shift 3
root=$work/$name/root
mkdir -p "$root" "$work/$name"/{upper,scratch}
mount -t overlay overlay -o "lowerdir=/,upperdir=$work/$name/upper,workdir=$work/$name/scratch" "$root"

mount -t proc proc "$root/proc"
mount --bind -o ro "$root/proc/sys" "$root/proc/sys"
mount -t sysfs -o ro sysfs "$root/sys"
for dir in dev run; do mount -t tmpfs -o mode=755 tmpfs "$root/$dir"; done
mkdir "$root/dev/shm" "$root/dev/pts"
for dir in dev/shm tmp; do mount -t tmpfs tmpfs "$root/$dir"; done
mount -t devpts -o newinstance,ptmxmode=666 devpts "$root/dev/pts"
for device in null zero full random urandom tty; do cp -a "/dev/$device" "$root/dev/"; done
ln -s pts/ptmx "$root/dev/ptmx"
ln -s /proc/self/fd "$root/dev/fd"
cp -r "$work/keys" "$root/run/keys"
if [ "$kind" = host ]; then
    mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
    cp -a "$1/usr/." "$root/usr/"
else
    for dir in "$@"; do mount --bind --mkdir -o ro "$dir" "$root$dir"; done
fi

# From here on, every path is the machine's own copy.
cd "$root"
mkdir run/old
pivot_root . run/old
umount --lazy /run/old
hostname "$name"
rm -rf /etc/{hostname,hosts,resolv.conf,flotilla,ansible,ssh} /var/lib/flotilla /usr/local/bin/flotilla
echo "127.0.0.1 localhost $name" >/etc/hosts
add_user() {
    getent group "$1" >/dev/null || groupadd "$1"
    getent passwd "$1" >/dev/null || useradd --no-log-init --gid "$1" "$1"
    usermod --password '*' --shell /bin/sh --home "/home/$1" "$1"
    rm -rf "/home/${1:?}"
    install -d -m 700 -o "$1" "/home/$1" "/home/$1/.ssh"
    echo "$1 ALL=(ALL) NOPASSWD: ALL" >"/etc/sudoers.d/$1"
}

if [ "$kind" = control ]; then
    add_user ops
    install -m 600 -o ops /run/keys/user /home/ops/.ssh/id_ed25519
    echo "* $(cat /run/keys/host.pub)" >/home/ops/.ssh/known_hosts
    for dir in "$@"; do
        while dir=$(dirname "$dir") && [ "$dir" != / ]; do
            [[ $(stat -c %A "$dir") = *[xt] ]] || chmod a+x "$dir"
        done
    done
    touch /run/booted
    exec sleep infinity
fi

add_user admin
getent passwd sshd >/dev/null || useradd --system --no-log-init sshd
install -m 600 -o admin /run/keys/user.pub /home/admin/.ssh/authorized_keys
# Only the journal and sshd start at boot.
rm -rf /etc/systemd/system /etc/{fstab,machine-id} /lib/systemd/system/*.wants \
    /lib/systemd/{system-generators,system/systemd-journald-audit.socket} /var/log/journal
mkdir -p /etc/systemd/system/multi-user.target.wants /run/sshd
systemd-id128 new >/etc/machine-id
cat >/etc/sshd_config <<CONFIG
HostKey /run/keys/host
PasswordAuthentication no
Subsystem sftp internal-sftp
CONFIG
cat >/etc/systemd/system/sshd.service <<UNIT
[Unit]
Wants=systemd-journald.service
After=systemd-journald.service
[Service]
Type=notify
ExecStart=/usr/sbin/sshd -D -f /etc/sshd_config
ExecStartPost=/bin/touch /run/booted
UNIT
ln -s ../sshd.service /etc/systemd/system/multi-user.target.wants/
exec env -i container=flotilla-test \
    setpriv --bounding-set -sys_time,-sys_module,-sys_rawio,-sys_boot,-syslog,-audit_control \
    /lib/systemd/systemd --unit=multi-user.target
