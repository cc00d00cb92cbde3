#!/usr/bin/env bash
# Starts systemd on a disposable overlay of this machine's root file system. It must be process 1 of
# new mount, PID and cgroup namespaces; see machine.py.
# Usage: boot.sh EMPTY_DIRECTORY
set -euo pipefail
[[ $$ == 1 ]]
mount -t tmpfs tmpfs "$1"
cd "$1"
mkdir upper work root
mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root
cd root

mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
for directory in dev run tmp; do mount -t tmpfs tmpfs $directory; done
chmod 755 dev run
cp -a /dev/{null,zero,full,random,urandom,tty,fd,stdin,stdout,stderr} dev/
mkdir dev/pts old
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
pivot_root . old
umount --lazy /old
mount --make-rshared /

# Only the units that the test starts will run.
rm -rf {/etc,/lib,/usr/lib}/systemd/system/*.wants {/lib,/usr/lib}/systemd/system-generators
: >/etc/fstab
rm -rf /var/log/journal
printf '[Journal]\nReadKMsg=no\n' >/etc/systemd/journald.conf
# Container images forbid packages to control services, and omit documentation.
rm -f /usr/sbin/policy-rc.d /etc/dpkg/dpkg.cfg.d/*
# Rebuilding the index of the man pages is slow.
rm -f /var/lib/man-db/auto-update
exec env -i container=test /lib/systemd/systemd --unit=basic.target
