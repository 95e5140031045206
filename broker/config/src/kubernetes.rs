//! What a broker in a StatefulSet derives from the names of its pod and its Service.

use crate::schema::BrokerConfig;
use crate::voter::Voter;

impl BrokerConfig {
    /// Sets the keys that `node.pod_name` and `cluster.service` replace. Returns the invalid key and
    /// its problem.
    pub(crate) fn apply_pod_name(&mut self) -> Result<(), (&'static str, &'static str)> {
        let Some(pod) = &self.node.pod_name else {
            let problem = ("cluster.service", "needs node.pod_name");
            return self.cluster.service.as_ref().map_or(Ok(()), |_| Err(problem));
        };
        let (set, id) = pod
            .rsplit_once('-')
            .and_then(|(set, number)| Some((set, number.parse().ok()?)))
            .ok_or(("node.pod_name", "must end with a number, such as \"varve-2\""))?;
        self.node.id = id;
        let Some(service) = &self.cluster.service else { return Ok(()) };
        if service.contains([':', '/']) {
            return Err(("cluster.service", "must be a DNS name without a port"));
        }
        if ![1, 3, 5].contains(&self.cluster.service_voters) {
            return Err(("cluster.service_voters", "must be 1, 3 or 5"));
        }
        let address = |id| format!("{set}-{id}.{service}:{}", self.listeners.internal.bind.port());
        let voters =
            (0..self.cluster.service_voters.into()).map(|id| Voter { id, address: address(id) });
        self.cluster.voters = voters.collect();
        self.listeners.internal.advertised = Some(address(id));
        Ok(())
    }
}

/// Whether Kubernetes sets this variable for a Service whose name starts with `varve`, such as
/// `VARVE_SERVICE_HOST` or `VARVE_HEADLESS_PORT_9092_TCP_ADDR`. No key has such a name.
pub(crate) fn is_service_variable(name: &str) -> bool {
    let has_port_number =
        |(_, rest): (&str, &str)| rest.starts_with(|character: char| character.is_ascii_digit());
    !name.contains("__")
        && (name.ends_with("_SERVICE_HOST")
            || name.ends_with("_PORT")
            || name.contains("_SERVICE_PORT_")
            || name.rsplit_once("_PORT_").is_some_and(has_port_number))
}

#[cfg(test)]
mod tests {
    use crate::Sources;

    fn load(variables: &[(&str, &str)]) -> Result<String, String> {
        let variables = variables.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        let loaded = Sources::builder().env(variables).build().load();
        loaded.map(|loaded| loaded.config.to_text()).map_err(|error| error.to_string())
    }

    #[test]
    fn the_variables_of_services_are_ignored() {
        let suffixes =
            ["SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_KAFKA", "PORT", "PORT_9092_TCP_ADDR"];
        for name in suffixes
            .iter()
            .flat_map(|suffix| [format!("VARVE_{suffix}"), format!("VARVE_UI_{suffix}")])
        {
            assert_eq!(load(&[(&name, "10.0.0.1")]), Ok(String::new()), "{name}");
        }
        assert!(load(&[("VARVE_LISTENERS__KAFKA__PORT", "1")]).is_err());
    }

    #[test]
    fn a_pod_finds_its_id_and_the_voters() {
        let pod =
            |name| load(&[("VARVE_NODE__POD_NAME", name), ("VARVE_CLUSTER__SERVICE", "s.ns")]);
        let text = pod("my-log-4").unwrap();
        for line in [
            "node.id = 4",
            r#"voters = ["0@my-log-0.s.ns:9192", "1@my-log-1.s.ns:9192", "2@my-log-2.s.ns:9192"]"#,
            r#"internal.advertised = "my-log-4.s.ns:9192""#,
        ] {
            assert!(text.contains(line), "{text}");
        }
        assert!(pod("my-log-x7f").unwrap_err().contains("must end with a number"));
        assert!(pod("").unwrap_err().contains("needs node.pod_name"));
    }
}
