//! WireGuard between all nodes.

use super::{Malformed, Result, into_all, need, parse, parse_all, parse_opt, text, texts, try_all, try_opt};
use crate::{
    model::{self, ProbeKey, VpnNumber, VpnStage},
    pb,
};

fn number(value: u32) -> Result<VpnNumber> {
    let number = u16::try_from(value).ok().map(VpnNumber).filter(|number| *number <= VpnNumber::MAX);
    number.ok_or_else(|| Malformed { field: "vpn number", reason: format!("{value} is too high") })
}

impl TryFrom<Vec<u8>> for ProbeKey {
    type Error = Malformed;

    fn try_from(bytes: Vec<u8>) -> Result<Self> {
        need("vpn key", bytes.try_into().ok().map(ProbeKey))
    }
}

impl From<VpnStage> for i32 {
    fn from(m: VpnStage) -> Self {
        Self::from(match m {
            VpnStage::Entering => pb::VpnStage::Entering,
            VpnStage::Complete => pb::VpnStage::Complete,
            VpnStage::Leaving => pb::VpnStage::Leaving,
        })
    }
}

fn stage(value: i32) -> Result<VpnStage> {
    Ok(match need("vpn stage", pb::VpnStage::try_from(value).ok())? {
        pb::VpnStage::Entering => VpnStage::Entering,
        pb::VpnStage::Complete => VpnStage::Complete,
        pb::VpnStage::Leaving => VpnStage::Leaving,
    })
}

impl From<model::VpnMember> for pb::VpnMember {
    fn from(m: model::VpnMember) -> Self {
        Self { number: m.number.0.into(), is_inside: m.is_inside }
    }
}

impl TryFrom<pb::VpnMember> for model::VpnMember {
    type Error = Malformed;

    fn try_from(p: pb::VpnMember) -> Result<Self> {
        Ok(Self { number: number(p.number)?, is_inside: p.is_inside })
    }
}

impl From<model::Vpn> for pb::Vpn {
    fn from(m: model::Vpn) -> Self {
        Self {
            secret: m.secret.0.into(),
            members: m.members.into_iter().map(|(id, member)| (id.to_string(), member.into())).collect(),
            last_number: m.last_number.0.into(),
            stage: m.stage.into(),
        }
    }
}

impl TryFrom<pb::Vpn> for model::Vpn {
    type Error = Malformed;

    fn try_from(p: pb::Vpn) -> Result<Self> {
        Ok(Self {
            secret: p.secret.try_into()?,
            members: p
                .members
                .into_iter()
                .map(|(id, member)| Ok((parse("vpn member", &id)?, member.try_into()?)))
                .collect::<Result<_>>()?,
            last_number: number(p.last_number)?,
            stage: stage(p.stage)?,
        })
    }
}

impl From<model::OuterAddrs> for pb::OuterAddrs {
    fn from(m: model::OuterAddrs) -> Self {
        Self {
            advertise: m.advertise.to_string(),
            data_path: m.data_path.to_string(),
            endpoints: texts(m.endpoints),
            is_translated: m.is_translated,
        }
    }
}

impl TryFrom<pb::OuterAddrs> for model::OuterAddrs {
    type Error = Malformed;

    fn try_from(p: pb::OuterAddrs) -> Result<Self> {
        Ok(Self {
            advertise: parse("advertise", &p.advertise)?,
            data_path: parse("data_path", &p.data_path)?,
            endpoints: parse_all("endpoints", &p.endpoints)?,
            is_translated: p.is_translated,
        })
    }
}

impl From<model::VpnReport> for pb::VpnReport {
    fn from(m: model::VpnReport) -> Self {
        Self {
            outer: Some(m.outer.into()),
            stage: m.stage.into(),
            unreached: texts(m.unreached),
            is_dependent: m.is_dependent,
            error: m.error,
            key_clock: m.key_clock,
        }
    }
}

impl TryFrom<pb::VpnReport> for model::VpnReport {
    type Error = Malformed;

    fn try_from(p: pb::VpnReport) -> Result<Self> {
        Ok(Self {
            outer: need("outer", p.outer)?.try_into()?,
            stage: stage(p.stage)?,
            unreached: parse_all("unreached", &p.unreached)?.into_iter().collect(),
            is_dependent: p.is_dependent,
            error: p.error,
            key_clock: p.key_clock,
        })
    }
}

impl From<model::VpnPeer> for pb::VpnPeer {
    fn from(m: model::VpnPeer) -> Self {
        Self {
            node_id: m.node.to_string(),
            hostname: m.hostname,
            number: m.number.0.into(),
            key: m.key.0.into(),
            other_key: m.other_key.map(|key| key.0.into()),
            outer: m.outer.map(Into::into),
            manager: text(&m.manager),
        }
    }
}

impl TryFrom<pb::VpnPeer> for model::VpnPeer {
    type Error = Malformed;

    fn try_from(p: pb::VpnPeer) -> Result<Self> {
        Ok(Self {
            node: parse("node_id", &p.node_id)?,
            hostname: p.hostname,
            number: number(p.number)?,
            key: p.key.try_into()?,
            other_key: try_opt(p.other_key)?,
            outer: try_opt(p.outer)?,
            manager: parse_opt("manager", &p.manager)?,
        })
    }
}

impl From<model::VpnTable> for pb::VpnTable {
    fn from(m: model::VpnTable) -> Self {
        Self {
            own: Some(m.own.into()),
            stage: m.stage.into(),
            peers: into_all(m.peers),
            key_clock: m.key_clock,
        }
    }
}

impl TryFrom<pb::VpnTable> for model::VpnTable {
    type Error = Malformed;

    fn try_from(p: pb::VpnTable) -> Result<Self> {
        Ok(Self {
            own: need("own", p.own)?.try_into()?,
            stage: stage(p.stage)?,
            peers: try_all(p.peers)?,
            key_clock: p.key_clock,
        })
    }
}
