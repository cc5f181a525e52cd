//! Commands for the cluster object.

use certs::RootDigest;
use proto::model::{
    Cluster, ClusterSpec, KeyRenewal, Level, NetworkKey, Node, NodeId, ProbeKey, RenewalStep, Revision,
    RootCa, RootRotation, UnlockKey, Vpn,
};

use super::{Applying, in_sequence, refuse};
use crate::store::command::{Outcome, Rejected};

impl Applying<'_> {
    pub(super) fn init_cluster(&mut self, cluster: &Cluster) -> Outcome {
        if let Some(existing) = &self.state.cluster {
            return refuse(format!("cluster {} exists already", existing.id));
        }
        self.create(cluster.clone());
        Ok(())
    }

    pub(super) fn set_cluster_spec(&mut self, expect: Revision, spec: &ClusterSpec) -> Outcome {
        let cluster = self.cluster()?;
        in_sequence(|| "the cluster".into(), expect, cluster.meta.version)?;
        if spec.name != cluster.spec.name {
            return refuse("the cluster cannot be renamed");
        }
        // As in Docker, every update yields a new version, even if nothing changes.
        let version = if self.rules >= 5 { self.revision } else { cluster.meta.version };
        self.update(cluster, |c| (c.spec, c.meta.version) = (spec.clone(), version));
        Ok(())
    }

    pub(super) fn set_join_tokens(&mut self, worker: Option<&str>, manager: Option<&str>) -> Outcome {
        let cluster = self.cluster()?;
        self.update(cluster, |c| {
            if let Some(token) = worker {
                c.root_ca.worker_token = token.to_owned();
            }
            if let Some(token) = manager {
                c.root_ca.manager_token = token.to_owned();
            }
        });
        Ok(())
    }

    pub(super) fn begin_root_rotation(&mut self, rotation: &RootRotation) -> Outcome {
        let cluster = self.cluster()?;
        match (rotation.stays(), rotation.cert_pem == cluster.root_ca.cert_pem) {
            (false, true) => return refuse("the swarm has this root CA already"),
            (true, false) => return refuse("the swarm has changed to another root CA meanwhile"),
            _ => {}
        }
        self.update(cluster, |c| c.root_ca.begin_rotation(rotation));
        Ok(())
    }

    pub(super) fn move_to_root(&mut self, id: &NodeId, root: &str) -> Outcome {
        self.found::<Node>(id)?;
        let cluster = self.cluster()?;
        self.rotating_to(&cluster, root)?;
        self.update(cluster, |c| {
            if let Some(rotation) = &mut c.root_ca.rotation {
                rotation.moved.insert(id.clone());
            }
        });
        Ok(())
    }

    pub(super) fn finish_root_rotation(&mut self, root: &str, worker: &str, manager: &str) -> Outcome {
        let cluster = self.cluster()?;
        let next = self.rotating_to(&cluster, root)?.clone();
        let stays = self.state.nodes.values().map(|n| &n.id).find(|id| !next.moved.contains(*id));
        if let Some(node) = stays {
            return refuse(format!("node {node} has no certificate of the next root CA yet"));
        }
        self.update(cluster, |c| {
            // External CAs without a certificate of their own use the old root CA, and do not have the new one's key.
            for external in c.spec.external_cas.iter_mut().filter(|ca| ca.ca_cert.is_empty()) {
                external.ca_cert.clone_from(&c.root_ca.cert_pem);
            }
            c.root_ca = RootCa {
                cert_pem: next.cert_pem,
                key_pem: next.key_pem,
                worker_token: worker.to_owned(),
                manager_token: manager.to_owned(),
                rotation: None,
            };
            if c.level >= Level::KEY_RENEWAL {
                // Some nodes may still use the other secret of a renewal that this one replaces.
                let other_secret = c.key_renewal.and_then(|renewal| renewal.other_secret);
                c.key_renewal = Some(KeyRenewal { step: RenewalStep::Begun, other_secret });
                c.key_clock += 1;
            }
        });
        Ok(())
    }

    /// The rotation in progress, if it is to the root CA with this digest.
    fn rotating_to<'a>(&self, cluster: &'a Cluster, root: &str) -> Result<&'a RootRotation, Rejected> {
        let rotation = cluster.root_ca.rotation.as_deref();
        let digest = |r: &RootRotation| RootDigest::of_pem(&r.cert_pem).is_ok_and(|d| d.to_string() == root);
        rotation
            .filter(|r| digest(r))
            .ok_or_else(|| Rejected::State(format!("the swarm is not rotating to root CA {root}")))
    }

    pub(super) fn begin_epoch(&mut self, epoch: u64) -> Outcome {
        let cluster = self.cluster()?;
        if epoch <= cluster.epoch {
            return refuse(format!("the swarm is in epoch {} already", cluster.epoch));
        }
        self.update(cluster, |c| c.epoch = epoch);
        // This state may be from a backup, and the nodes may have other keys by now. They present them again.
        let nodes: Vec<_> = self.state.nodes.values().cloned().collect();
        for node in nodes {
            self.update(node, |n| n.keys.clear());
        }
        Ok(())
    }

    pub(super) fn raise_level(&mut self, level: Level) -> Outcome {
        let cluster = self.cluster()?;
        if let Some(node) = self.state.nodes.values().find(|n| n.level() < Some(level)) {
            return refuse(format!("node {} cannot do level {level}", node.id));
        }
        self.update(cluster, |c| c.level = c.level.max(level));
        Ok(())
    }

    pub(super) fn set_unlock_key(&mut self, key: &UnlockKey) -> Outcome {
        let cluster = self.cluster()?;
        self.update(cluster, |c| c.unlock_key = key.clone());
        Ok(())
    }

    pub(super) fn set_vpn(&mut self, vpn: Option<&Vpn>) -> Outcome {
        self.update(self.cluster()?, |c| {
            // The secret may have been renewed since this was planned.
            let secret = c.vpn.as_ref().map(|running| running.secret);
            c.vpn = vpn.map(|vpn| Vpn { secret: secret.unwrap_or(vpn.secret), ..vpn.clone() });
        });
        Ok(())
    }

    pub(super) fn renew_keys(&mut self, keys: &[NetworkKey], clock: u64, fresh: ProbeKey) -> Outcome {
        let Some(KeyRenewal { step, mut other_secret }) = self.cluster()?.key_renewal else {
            return refuse("the keys are not being renewed");
        };
        self.set_network_keys(keys, clock)?;
        self.update(self.cluster()?, |c| {
            c.key_renewal = match step {
                RenewalStep::Begun => {
                    Some(KeyRenewal { step: RenewalStep::Distributed, other_secret: Some(fresh) })
                }
                RenewalStep::Distributed => {
                    if let (Some(vpn), Some(next)) = (&mut c.vpn, &mut other_secret) {
                        std::mem::swap(&mut vpn.secret, next);
                    }
                    Some(KeyRenewal { step: RenewalStep::Activated, other_secret })
                }
                RenewalStep::Activated => Some(KeyRenewal { step: RenewalStep::Retired, other_secret: None }),
                RenewalStep::Retired => None,
            };
        });
        Ok(())
    }

    pub(super) fn set_network_keys(&mut self, keys: &[NetworkKey], clock: u64) -> Outcome {
        let cluster = self.cluster()?;
        // Two successive leaders may both decide to rotate the keys. The second must not undo the first one's rotation.
        if clock <= cluster.key_clock {
            return refuse(format!("the key clock is at {} and cannot go to {clock}", cluster.key_clock));
        }
        self.update(cluster, |c| {
            c.network_keys = keys.to_vec();
            c.key_clock = clock;
        });
        Ok(())
    }
}
