#!/bin/sh
# lab_pc.sh DIRECTORY WORKER NAME_SERVER ARGUMENT...: as root in a mount namespace of its own, runs a worker as an ordinary user
# of a PC with an open /dev/net/tun, and a resolv.conf like that of systemd-resolved. With a stand-in for nvidia-smi,
# it has two GPUs, and otherwise this machine's.
set -eu
pc=$1 worker=$2 name_server=$3 && shift 3
mount -t tmpfs none "$pc/system" && cd "$pc/system" && mkdir dev dev/net dev/shm etc work
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev
mknod -m 666 dev/net/tun c 10 200
if [ -e "$pc/bin/nvidia-smi" ]; then
  for name in nvidia0 nvidia1 nvidiactl; do cp -a /dev/null "dev/$name"; done
else
  cp -a /dev/nvidia* dev
fi
mount --bind dev /dev
mount -t overlay -o lowerdir=/etc,upperdir=etc,workdir=work overlay /etc
mount -t tmpfs none /run && mkdir -p /run/systemd/resolve /etc/ciro-coordinator
echo "nameserver $name_server" >/run/systemd/resolve/stub-resolv.conf
ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
cp "$pc/worker.toml" /etc/ciro-coordinator
touch ciro-worker && mount --bind "$worker" ciro-worker
exec setpriv --reuid 65534 --regid 65534 --clear-groups --no-new-privs ./ciro-worker --config /etc/ciro-coordinator/worker.toml "$@"
