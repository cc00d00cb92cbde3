#!/bin/sh
# Boots a host: builds its root file system in memory, and replaces itself with systemd. It must be process 1 of new
# mount, PID, UTS, IPC and cgroup namespaces. /usr, /etc and the package database are overlays of this machine's, so
# nothing that the host writes outlives it, except in SHARED, which is its /mnt/shared.
# Usage: boot.sh NAME EMPTY_DIRECTORY SSH_DIRECTORY SHARED
set -eu
name=$1 base=$2 ssh=$3 shared=$4
[ $$ = 1 ] || { echo "boot.sh must be process 1 of its own namespaces" >&2; exit 1; }
umask 022
mount -t tmpfs -o mode=755 layers "$base"
mkdir "$base/root"
mount -t tmpfs -o mode=755,size=4g root "$base/root"
cd "$base/root"
for path in usr etc var/lib/dpkg; do
  mkdir -p "$path" "$base/upper/$path" "$base/work/$path"
  mount -t overlay -o "lowerdir=/$path,upperdir=$base/upper/$path,workdir=$base/work/$path" overlay "$path"
done
for path in bin sbin lib lib64; do ln -s "usr/$path" "$path"; done
mkdir -p dev proc sys run root home mnt/shared var/log/apt var/cache/apt/archives/partial var/lib/apt/lists/partial
mkdir -m 1777 tmp var/tmp
ln -s ../run var/run
mount -t tmpfs -o mode=755 local usr/local
mount --bind "$shared" mnt/shared

# The host sees no real device, cannot write kernel settings, and has only its own subtree of cgroups.
mount -t tmpfs -o mode=755 dev dev
for device in null zero full random urandom tty; do
  touch "dev/$device"
  mount --bind "/dev/$device" "dev/$device"
done
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=666,mode=620,gid=5 devpts dev/pts
ln -s pts/ptmx dev/ptmx
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup

mkdir -p etc/ssh/test machine
cp "$ssh/host" "$ssh/operator.pub" etc/ssh/test/
pivot_root . machine
cd /
umount --lazy /machine

# No unit starts unless it is enabled below.
rm -rf /etc/systemd/system /usr/lib/systemd/system/*.wants /usr/lib/systemd/system-generators \
  /etc/systemd/system-generators /etc/meridian /usr/sbin/policy-rc.d /etc/apt/sources.list* /etc/apt/apt.conf.d/*
mkdir -p /etc/systemd/system/multi-user.target.wants
ln -s /usr/lib/systemd/system/systemd-journald.service /usr/lib/systemd/system/ssh.service \
  /etc/systemd/system/multi-user.target.wants/
for unit in systemd-journald-audit.socket systemd-remount-fs.service systemd-tmpfiles-setup.service; do
  ln -s /dev/null "/etc/systemd/system/$unit"
done
printf '[Journal]\nStorage=volatile\nReadKMsg=no\nAudit=no\n' >/etc/systemd/journald.conf
: >/etc/fstab
: >/etc/resolv.conf
tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
echo "$name" >/etc/hostname
echo "127.0.0.1 localhost $name" >/etc/hosts

useradd --create-home --no-user-group --password '*' deployer
echo 'deployer ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers
chmod 644 /etc/ssh/test/operator.pub
cat >/etc/ssh/sshd_config <<'END'
HostKey /etc/ssh/test/host
AuthorizedKeysFile /etc/ssh/test/operator.pub
AllowUsers deployer
PasswordAuthentication no
Subsystem sftp internal-sftp
END

dropped=-sys_time,-sys_module,-sys_rawio,-sys_boot,-syslog,-wake_alarm,-audit_control,-audit_read,-mknod
exec setpriv --bounding-set "$dropped" env -i container=meridian-test /usr/lib/systemd/systemd --unit=multi-user.target
