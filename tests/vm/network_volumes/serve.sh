#!/bin/sh
# serve.sh UNPACKED COMMAND...: on user-mode Linux, start an NFS and an SMB server on the loopback, then run the command.
set -eu
grep -q 'User Mode Linux' /proc/cpuinfo || { echo 'not on the machine itself' >&2; exit 1; }
unpacked=$1
shift

# The file tree is the machine's: what the servers write must stay in this kernel's memory.
for folder in usr etc var; do
    mkdir -p /run/over/$folder/upper /run/over/$folder/work
    mount -t overlay overlay -o lowerdir=/$folder,upperdir=/run/over/$folder/upper,workdir=/run/over/$folder/work /$folder
done
for folder in usr etc var; do [ ! -d "$unpacked/$folder" ] || cp -a "$unpacked/$folder/." /$folder/; done
for folder in bin sbin lib; do [ ! -d "$unpacked/$folder" ] || cp -a "$unpacked/$folder/." /usr/$folder/; done
mkdir -p /usr/lib/modules
ln -sfn "/usr/lib/uml/modules/$(uname -r)" /usr/lib/modules/

mkdir -p /run/served /run/rpcbind /var/lib/nfs /var/lib/samba/private /var/log/samba /etc/samba
mount -t tmpfs tmpfs /run/served
cd /run/served
mkdir -m 777 open squashed guest private
mkdir closed readonly
cd - > /dev/null

cat > /etc/exports <<EXPORTS
/run/served          127.0.0.1(ro,fsid=0,no_subtree_check,no_root_squash) ::1(ro,fsid=0,no_subtree_check,no_root_squash)
/run/served/open     127.0.0.1(rw,fsid=1,no_subtree_check,no_root_squash) ::1(rw,fsid=1,no_subtree_check,no_root_squash)
/run/served/squashed 127.0.0.1(rw,fsid=2,no_subtree_check)
/run/served/closed   127.0.0.1(rw,fsid=3,no_subtree_check)
/run/served/readonly 127.0.0.1(ro,fsid=4,no_subtree_check,no_root_squash)
EXPORTS
for each in open squashed closed readonly; do
    mount -t tmpfs -o "mode=$(stat -c %a /run/served/$each)" tmpfs /run/served/$each
done
echo '_rpc:x:901:65534::/run/rpcbind:/bin/false' >> /etc/passwd
echo 'alice:x:902:65534::/:/bin/false' >> /etc/passwd
touch /var/lib/nfs/etab /var/lib/nfs/rmtab
modprobe nfsd
mount -t nfsd nfsd /proc/fs/nfsd
rpcbind
exportfs -r
rpc.mountd
rpc.nfsd --grace-time 10 --lease-time 10 2

cat > /etc/samba/smb.conf <<SAMBA
[global]
server role = standalone server
map to guest = bad user
load printers = no
disable spoolss = yes
smb ports = 445
[guest]
path = /run/served/guest
guest ok = yes
read only = no
[private]
path = /run/served/private
valid users = alice
read only = no
SAMBA
printf 's3cret=x,y\ns3cret=x,y\n' | smbpasswd -s -a alice > /dev/null
smbd -D

exec "$@"
