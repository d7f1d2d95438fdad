//! Opens the certificate of the API: the operator's files, or the node's own with the names of this machine.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::IpAddr;

use ciro_api as api;
use ciro_base::operator_files;
use ciro_config::Config;
use ciro_mesh::Identity;
use nix::ifaddrs::getifaddrs;

/// Most addresses of this machine in a certificate. Hosts of containers can have hundreds.
const ADDRESSES_MAX: usize = 32;

pub(super) fn open(config: &Config, identity: &Identity) -> Result<api::Certificates, api::CertificateError> {
    let (certificate, key) = (&config.api.tls_certificate_file, &config.api.tls_key_file);
    let is_named = !certificate.as_os_str().is_empty();
    if let Some(file) = File::open(key).ok().filter(|_| is_named) {
        // If the mode can not be read, the node goes on without the warning.
        let _ = operator_files::warn_if_open_to_all(&file, "key of the API's certificate", key);
    }
    let files = api::CertificateFiles { certificate: certificate.clone(), key: key.clone() };
    let clients = Some(&config.api.tls_client_ca_file).filter(|file| !file.as_os_str().is_empty()).cloned();
    api::Certificates::open(is_named.then_some(files), &config.node.data_dir, identity, names(config), clients)
}

/// Names and addresses by which clients may know this node.
fn names(config: &Config) -> Vec<String> {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let external = config.network.external_addresses.iter().filter_map(|address| address.split('/').nth(2));
    let always = [host.trim(), "localhost", "127.0.0.1", "::1"];
    let mut names: BTreeSet<String> = external.chain(always).map(str::to_owned).collect();
    names.retain(|name| is_name(name));
    names.extend(addresses().into_iter().take(ADDRESSES_MAX).map(|address| address.to_string()));
    names.into_iter().collect()
}

/// Whether a certificate can have this name, or address.
fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-:".contains(&byte))
}

/// The addresses of this machine. Those that are valid only within one network segment are left out.
fn addresses() -> BTreeSet<IpAddr> {
    let all = getifaddrs().into_iter().flatten().filter_map(|interface| interface.address);
    let addresses = all.filter_map(|address| {
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
    });
    addresses.filter(|address| !matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())).collect()
}

#[cfg(test)]
mod tests {
    use ciro_config::Sources;

    use super::*;

    #[test]
    fn the_certificate_has_the_names_of_this_machine() {
        let external = "/ip4/203.0.113.7/tcp/9,/dns4/node.example/tcp/9".to_owned();
        let flags = vec![("network.external_addresses".to_owned(), external)];
        let (config, _) = Config::load(&Sources { flags, ..Sources::default() }).unwrap();
        let names = names(&config);
        for name in ["localhost", "127.0.0.1", "203.0.113.7", "node.example"] {
            assert!(names.iter().any(|known| known == name), "{name} in {names:?}");
        }
    }
}
