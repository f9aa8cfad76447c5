//! `vm --storage`: gives the guest disk and network file systems, and starts the kernel's NFS server and Samba. The guest
//! has no network card, so only its own loopback interface reaches them.
use anyhow::{Result, ensure};

use super::image::quoted;
use crate::setup::{self, vm_storage};

/// The script lines that link the unpacked programs into the guest and start the servers.
///
/// # Errors
/// The programs cannot be downloaded.
pub(super) fn preparation() -> Result<String> {
    setup::prepare_vm_storage();
    let tree = vm_storage::tree();
    ensure!(tree.exists(), "the NFS and SMB servers are missing; run `cargo xtask setup --for vm`");
    Ok(format!("tree={}\n{SERVERS}", quoted(&tree.to_string_lossy())))
}

/// Samba shares each directory `/tmp/disks/NAME` as `//127.0.0.1/disks/NAME`. For NFS, the command exports it itself.
const SERVERS: &str = r#"set -e
PATH=$PATH:/usr/sbin
for part in bin sbin lib usr/bin usr/sbin usr/lib; do
    [ ! -d "$tree/$part" ] || cp -rsf "$tree/$part/." "/$part/"
done
mkdir -p /tmp/disks /var/lib/nfs/v4recovery /run/rpcbind /run/samba /var/lib/samba/private /var/cache/samba /var/log/samba
cat > /run/smb.conf <<END
[global]
map to guest = bad user
guest account = root
interfaces = lo
load printers = no
disable netbios = yes
[disks]
path = /tmp/disks
guest ok = yes
read only = no
END
hostname localhost
echo '127.0.0.1 localhost' > /etc/hosts
smbd -D -s /run/smb.conf
echo '_rpc:x:999:65534::/run/rpcbind:/bin/false' >> /etc/passwd
: > /var/lib/nfs/etab
mount -t nfsd nfsd /proc/fs/nfsd
rpcbind
exportfs -i -o ro,fsid=0,no_subtree_check 127.0.0.1:/tmp/disks
rpc.mountd
rpc.nfsd --grace-time 10 --lease-time 10 4
"#;

/// The guest cannot load modules on demand, so the list includes the character sets and ciphers of the file systems.
pub(super) const MODULES: &[&str] = &[
    "loop",
    "ext4",
    "xfs",
    "btrfs",
    "vfat",
    "nls_cp437",
    "nls_ascii",
    "nls_utf8",
    "nfsd",
    "nfsv3",
    "nfsv4",
    "cmac",
    "sha512_generic",
    "ctr",
    "ghash_generic",
    "gcm",
    "ccm",
    "ecb",
    "cifs",
];
