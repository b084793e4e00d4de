//! The cluster settings: parses the initial members, derives how an instance bootstraps, and checks
//! that the raft and TLS keys are consistent.

use std::{collections::BTreeMap, fmt, net::SocketAddr};

use super::{
    Config, ConfigError, Origin, Setting, ValueError, raw::RawConfig, value::LIST_ITEMS_MAX,
};
use crate::{
    base::ids::InstanceId,
    cluster::{
        membership::bootstrap::Bootstrap,
        rpc::transport::NodeName,
        tcp::{TlsFiles, Unprotected, check_files},
    },
    net::certificates::CertificateFileError,
    storage::{
        ClusterId, DataDir,
        raft_types::{Member, MemberError},
    },
};

/// The initial members of a cluster: their ids and advertised raft addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitialCluster(pub BTreeMap<InstanceId, Member>);

impl fmt::Display for InitialCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, (id, member)) in self.0.iter().enumerate() {
            let comma = if place > 0 { "," } else { "" };
            write!(f, "{comma}{}={}", id.0, member.raft_addr)?;
        }
        Ok(())
    }
}

impl Setting for InitialCluster {
    const PLACEHOLDER: &'static str = "MEMBERS";
    const ITEMS_MAX: Option<usize> = Some(LIST_ITEMS_MAX);
    const ON_OFF: [Option<&'static str>; 2] = [None, Some("none")];

    fn parse(text: &str) -> Result<Self, ValueError> {
        let mut members = BTreeMap::new();
        if text == "none" {
            return Ok(Self::default());
        }
        for part in text.split(',').map(str::trim) {
            let (id, member) = parse_member(part)?;
            let mut others = members.iter();
            if let Some((other, _)) = others.find(|(_, other): &(_, &Member)| **other == member) {
                let InstanceId(other) = other;
                return Err(ValueError(format!(
                    "instances {other} and {} are both listed at {}; each needs its own address",
                    id.0, member.raft_addr
                )));
            }
            if members.insert(id, member).is_some() {
                return Err(ValueError(format!("instance {} is listed twice", id.0)));
            }
        }
        Ok(Self(members))
    }
}

/// Parses `ID=HOST:PORT`.
///
/// # Errors
/// If the text is invalid. The message gives the expected form.
pub fn parse_member(text: &str) -> Result<(InstanceId, Member), ValueError> {
    let form = "write ID=HOST:PORT, such as 1=10.0.0.1:7000";
    let wrong = || ValueError(format!("{text:?} is not a member; {form}"));
    let (id, address) = text.split_once('=').ok_or_else(wrong)?;
    let id: u64 = id.trim().parse().ok().filter(|id| *id > 0).ok_or_else(wrong)?;
    let member = address.parse::<Member>().map_err(|error| match error {
        MemberError::NoAddress(_) => wrong(),
        MemberError::Unspecified(at) => ValueError(format!(
            "no instance can connect to {at}; write how the others reach instance {id}: \
             {id}=HOST:{}",
            at.port()
        )),
    })?;
    Ok((InstanceId(id), member))
}

/// The keys that say which member of which cluster an instance is.
const IDENTITY_KEYS: [&str; 3] = ["node_id", "initial_cluster", "cluster_id"];

impl Config {
    /// Returns how an instance with an empty data directory bootstraps. `raft_addr` is the address
    /// of its raft listener.
    pub fn founding(&self, raft_addr: Option<SocketAddr>) -> Bootstrap {
        let InitialCluster(members) = &self.initial_cluster;
        if self.lists_others() || (members.is_empty() && self.cluster_id.is_some()) {
            let mut members = members.clone();
            // A replacement is listed under its old id, and must not dial its own address.
            members.retain(|listed, _| {
                !self.node_id.replaces(*listed)
                    || self.initial_cluster.0.contains_key(&self.node_id)
            });
            return Bootstrap::With(members);
        }
        let listening = || raft_addr.map_or_default(|at| at.to_string());
        let listed = members.get(&self.node_id).cloned();
        Bootstrap::Alone(listed.unwrap_or_else(|| Member::at(listening())))
    }

    /// Returns the cluster id for an empty data directory; `None` if the instance picks its own.
    /// Even a list of one member determines the id, because `cluster certs` derives it that way.
    pub fn founded_cluster(&self) -> Option<ClusterId> {
        let derived = || ClusterId::derived_from(&self.initial_cluster.to_string());
        let is_listed = !self.initial_cluster.0.is_empty();
        self.cluster_id.or_else(|| is_listed.then(derived))
    }

    /// Returns whether the initial members include another instance.
    fn lists_others(&self) -> bool {
        self.initial_cluster.0.keys().any(|id| *id != self.node_id)
    }

    /// Returns the files for TLS between instances, if they are given.
    pub fn tls_files(&self) -> Option<TlsFiles> {
        Some(TlsFiles {
            ca: self.raft_tls_ca.clone()?,
            certificate: self.raft_tls_cert.clone()?,
            key: self.raft_tls_key.clone()?,
        })
    }

    /// Records an error for TLS files that exist but cannot be used.
    pub(super) fn check_certificates(&self, raw: &mut RawConfig) {
        let files = self.tls_files().filter(|TlsFiles { ca, certificate, key }| {
            [ca, certificate, key].iter().all(|path| path.exists())
        });
        let name = |cluster| NodeName { cluster, node: self.node_id };
        let me = self.founded_cluster().map(name).filter(|_| raw.are_valid(&IDENTITY_KEYS));
        // A list with new addresses derives another id, but a used directory keeps its cluster.
        let fits_data = |files: &TlsFiles| {
            let recorded = DataDir::recorded_cluster(&self.data_dir);
            let recorded = recorded.filter(|_| self.cluster_id.is_none());
            recorded.is_some_and(|cluster| check_files(files, Some(name(cluster))).is_ok())
        };
        let files = files.filter(|files| !fits_data(files));
        if let Some(Err(why)) = files.map(|files| check_files(&files, me)) {
            let place = self.origin_of(&why, "raft_tls_cert", raw);
            let why = match why {
                CertificateFileError::Foreign { .. } => {
                    format!(
                        "{why}; node_id and initial_cluster must be as for `cluster certs`, and a \
                         cluster that was restored, has moved or has grown from one server needs \
                         cluster_id"
                    )
                }
                CertificateFileError::Exposed(_) | CertificateFileError::Unusable { .. } => {
                    why.to_string()
                }
            };
            raw.errors.push(ConfigError::BadValue { place, why: why.into() });
        }
        let are_there = [&self.client_tls_cert, &self.client_tls_key]
            .iter()
            .all(|path| path.as_ref().is_none_or(|path| path.exists()));
        let check = || self.client_tls()?.map_or(Ok(()), |tls| tls.check_dates());
        if let Some(Err(why)) = are_there.then(check) {
            let place = self.origin_of(&why, "client_tls_cert", raw);
            raw.errors.push(ConfigError::BadValue { place, why: why.into() });
        }
    }

    /// Returns the setting that names the faulty file, or else that of the certificate.
    fn origin_of(
        &self,
        error: &CertificateFileError,
        certificate: &str,
        raw: &RawConfig,
    ) -> Origin {
        let CertificateFileError::Unusable { path, .. } = error else {
            return raw.origin(certificate);
        };
        let files = [
            ("raft_tls_ca", &self.raft_tls_ca),
            ("raft_tls_key", &self.raft_tls_key),
            ("client_tls_key", &self.client_tls_key),
        ];
        let named = files.into_iter().find(|(_, file)| file.as_ref() == Some(path));
        raw.origin(named.map_or(certificate, |(key, _)| key))
    }

    /// Records an error for each cluster key that another key requires or forbids.
    pub(super) fn check_cluster(&self, raw: &mut RawConfig) {
        // A rule is not checked against the preset that stands in for an invalid value.
        let knows_members = raw.are_valid(&IDENTITY_KEYS) && raw.are_valid(&["raft_addr"]);
        let knows_tls =
            raw.are_valid(&["raft_tls_cert", "raft_tls_key", "raft_tls_ca", "insecure_cluster"]);
        let mut error = |key: &str, why: String| {
            let place = raw.origin(key);
            raw.errors.push(ConfigError::BadValue { place, why: why.into() });
        };
        let tls = [
            ("raft_tls_cert", self.raft_tls_cert.is_some()),
            ("raft_tls_key", self.raft_tls_key.is_some()),
            ("raft_tls_ca", self.raft_tls_ca.is_some()),
        ];
        if let Some((present, _)) = tls.iter().find(|(_, is_given)| knows_tls && *is_given) {
            for (missing, _) in tls.iter().filter(|(_, is_given)| !is_given) {
                error(
                    missing,
                    format!("it is missing, though {present} is set; TLS needs all three"),
                );
            }
        }
        let founding = self.founding(self.raft_addr);
        match (self.raft_addr, founding) {
            _ if !knows_members => {}
            (None, Bootstrap::With(_)) => error(
                "raft_addr",
                "it is missing, so other instances cannot connect to this one; give a listen \
                 address, such as 127.0.0.1:7000"
                    .to_owned(),
            ),
            (Some(address), Bootstrap::Alone(member))
                if address.ip().is_unspecified() && member.raft_addr == address.to_string() =>
            {
                let (id, port) = (self.node_id.0, address.port());
                error(
                    "initial_cluster",
                    format!(
                        "no instance can connect to {address}; say how others reach this instance: \
                         {id}=HOST:{port}"
                    ),
                );
            }
            (None | Some(_), Bootstrap::Alone(_) | Bootstrap::With(_)) => {}
        }
        if let Some(address) = self.raft_addr
            && !address.ip().to_canonical().is_loopback()
            && knows_tls
            && !self.insecure_cluster
            && tls.iter().all(|(_, is_given)| !is_given)
        {
            error("raft_addr", Unprotected(address).to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::config::tests::from_flags as read;

    #[test]
    fn members_are_read_and_written() {
        let text = "1=a.example:7000,2=10.0.0.2:7000,30=[::1]:7001";
        let members = InitialCluster::parse(text).unwrap();
        assert_eq!((members.0.len(), members.to_string().as_str()), (3, text));
        let mixed = InitialCluster::parse("2=b:2, 1=a:1").unwrap();
        assert_eq!(mixed.to_string(), "1=a:1,2=b:2");
        for (spelled, kept) in [
            ("1=LocalHost:07000", "1=localhost:7000"),
            ("1=[0:0::0001]:7", "1=[::1]:7"),
            ("1=127.0.0.1:0080", "1=127.0.0.1:80"),
            ("01=a_b.c-d.:7", "1=a_b.c-d.:7"),
        ] {
            assert_eq!(InitialCluster::parse(spelled).unwrap().to_string(), kept);
        }
        for text in [
            "1=127.0.0.01:7",
            "1=127.1:7",
            "1=10.0.0.256:7",
            "1=.:7",
            "1=LOCALHOST:7,2=localhost:07",
            "",
            "1",
            "1=a",
            "1=:7",
            "0=a:7",
            "1=a:0",
            "1=a:70000",
            "1=a b:7",
            "1=a:1,1=b:1",
            "1=a:1,2=a:1",
            "1=0.0.0.0:7",
            "1=[::]:7",
        ] {
            assert!(InitialCluster::parse(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn the_cluster_id_is_derived_from_the_initial_member_list_if_given() {
        let list = ("initial_cluster", "1=a:1,2=b:1,3=c:1");
        let raft = ("raft_addr", "127.0.0.1:3");
        let first = read(&[list, raft]).unwrap();
        let second = read(&[list, raft, ("node_id", "2")]).unwrap();
        assert!(first.founded_cluster().is_some());
        assert_eq!(first.founded_cluster(), second.founded_cluster());
        assert_matches!(second.founding(second.raft_addr), Bootstrap::With(_));
        let joining = read(&[list, raft, ("node_id", "4")]).unwrap();
        assert_eq!(joining.founded_cluster(), first.founded_cluster());
        let alone = read(&[raft]).unwrap();
        assert_eq!(alone.founded_cluster(), None);
        let one = read(&[("initial_cluster", "1=a:1"), raft]).unwrap();
        assert_eq!(one.founded_cluster(), Some(ClusterId::derived_from("1=a:1")));
        let reached = Member::at("127.0.0.1:3");
        assert_eq!(alone.founding(alone.raft_addr), Bootstrap::Alone(reached));
    }

    #[test]
    fn inconsistent_keys_are_reported_with_a_remedy() {
        let cases: [(&[(&str, &str)], &str); 5] = [
            (&[("initial_cluster", "1=a:1,2=b:1")], "--raft-addr: it is missing"),
            (&[("raft_addr", "10.0.0.1:7000")], "--insecure-cluster"),
            (
                &[("raft_addr", "127.0.0.1:7"), ("raft_tls_ca", "x")],
                "--raft-tls-key: it is missing",
            ),
            (&[("raft_addr", "0.0.0.0:7000"), ("insecure_cluster", "true")], "1=HOST:7000"),
            (&[("cluster_id", "12")], "32 hexadecimal digits"),
        ];
        for (flags, expected) in cases {
            let message = read(flags).unwrap_err().to_string();
            assert!(message.contains(expected), "{flags:?}: {message}");
        }
    }
}
