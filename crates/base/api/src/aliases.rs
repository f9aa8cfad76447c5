//! The names under which release 0.1.0 exported types that have since been renamed. The OpenAPI description keeps these
//! names too, through `#[schema(as = …)]`.
pub use crate::{
    ActiveTransfer as TransferUnderWay, AlgorithmStats as AlgorithmFigures, BackupCheck as BackupVerdict,
    BreakerStats as BreakerFigures, CertificateCheck as CertificateVerdict,
    CertificateStats as CertificateFigures, ComponentStats as ComponentFigures, ConfigCheck as ConfigVerdict,
    CoreStatus as CoreFigures, ExchangeStats as ExchangeFigures, FlowStats as FlowFigures,
    KeyStats as KeyFigures, PeerStats as PeerFigures, PingResponse as PingAnswer,
    TunnelResponse as TunnelAnswer, TunnelStats as TunnelFigures,
};

#[cfg(test)]
#[cfg(feature = "openapi")]
mod tests {
    use utoipa::{PartialSchema as _, ToSchema as _};

    use crate::{PeerList, PeerStats};

    #[test]
    fn the_description_refers_to_a_renamed_type_by_its_released_name() {
        assert_eq!(PeerStats::name(), "PeerFigures");
        let list = serde_json::to_value(PeerList::schema()).unwrap();
        assert_eq!(list["properties"]["peers"]["items"]["$ref"], "#/components/schemas/PeerFigures");
    }
}
