//! The options of the CPU manager's and the topology manager's policies, which are `name=value` pairs.

/// The default of `max-allowable-numa-nodes`, and its least value.
const NUMA_NODES_MAX_DEFAULT: usize = 8;

/// The options of the `static` policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuOptions {
    /// `full-pcpus-only`: containers share no physical core.
    pub whole_cores_only: bool,
    /// `strict-cpu-reservation`: the shared pool lacks the reserved CPUs.
    pub strict_reservation: bool,
    /// `prefer-align-cpus-by-uncorecache`: a container spans as few level 3 caches as it can.
    pub align_by_cache: bool,
    /// `distribute-cpus-across-numa`: a container that needs several NUMA nodes gets the same share of each.
    pub distribute_across_numa: bool,
}

impl CpuOptions {
    /// Reads `name=value` pairs.
    ///
    /// # Errors
    /// An option is unknown, not implemented or malformed, or two exclude each other.
    pub fn parse(pairs: &[String]) -> Result<Self, String> {
        let mut options = Self::default();
        for pair in pairs {
            let (name, value) = split(pair)?;
            let option = match name {
                "full-pcpus-only" => &mut options.whole_cores_only,
                "strict-cpu-reservation" => &mut options.strict_reservation,
                "prefer-align-cpus-by-uncorecache" => &mut options.align_by_cache,
                "distribute-cpus-across-numa" => &mut options.distribute_across_numa,
                "align-by-socket" | "distribute-cpus-across-cores" => {
                    return Err(format!("the alpha option {name:?} is not implemented; remove it"));
                }
                _ => return Err(format!("unknown CPU Manager Policy option: {name:?}")),
            };
            *option = boolean(name, value)?;
        }

        if options.align_by_cache && options.distribute_across_numa {
            return Err("prefer-align-cpus-by-uncorecache and distribute-cpus-across-numa exclude each other".into());
        }
        Ok(options)
    }
}

/// The options of the topology manager's policies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopologyOptions {
    /// `prefer-closest-numa-nodes`: of equally many nodes, the closest are chosen, and not those with the lowest IDs.
    pub prefer_closest: bool,
    /// `max-allowable-numa-nodes`: the agent does not start on a machine with more.
    pub numa_nodes_max: usize,
}

impl Default for TopologyOptions {
    fn default() -> Self {
        Self { prefer_closest: false, numa_nodes_max: NUMA_NODES_MAX_DEFAULT }
    }
}

impl TopologyOptions {
    /// Reads `name=value` pairs.
    ///
    /// # Errors
    /// An option is unknown or malformed.
    pub fn parse(pairs: &[String]) -> Result<Self, String> {
        let mut options = Self::default();
        for pair in pairs {
            let (name, value) = split(pair)?;
            match name {
                "prefer-closest-numa-nodes" => options.prefer_closest = boolean(name, value)?,
                "max-allowable-numa-nodes" => match value.parse::<usize>() {
                    Ok(count) if count >= NUMA_NODES_MAX_DEFAULT => options.numa_nodes_max = count,
                    _ => return Err(format!("{name} must be a number of at least {NUMA_NODES_MAX_DEFAULT}")),
                },
                _ => return Err(format!("unknown Topology Manager Policy option: {name:?}")),
            }
        }
        Ok(options)
    }
}

fn split(pair: &str) -> Result<(&str, &str), String> {
    let (name, value) = pair.split_once('=').ok_or_else(|| format!("{pair:?} is not name=value"))?;
    Ok((name.trim(), value.trim()))
}

/// In the spellings of Go's `strconv.ParseBool`.
fn boolean(name: &str, value: &str) -> Result<bool, String> {
    match value {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Ok(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Ok(false),
        _ => Err(format!("{name} must be true or false, not {value:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Vec<String> {
        text.split(',').map(str::to_owned).collect()
    }

    #[test]
    fn an_option_that_cannot_be_honored_is_named() {
        for (text, named) in [
            ("align-by-socket=true", "\"align-by-socket\" is not implemented"),
            ("full-pcpus=true", "unknown CPU Manager Policy option: \"full-pcpus\""),
            ("full-pcpus-only=yes", "full-pcpus-only must be true or false"),
            ("full-pcpus-only", "is not name=value"),
            ("prefer-align-cpus-by-uncorecache=1,distribute-cpus-across-numa=1", "exclude each other"),
        ] {
            assert!(CpuOptions::parse(&pairs(text)).unwrap_err().contains(named), "{text}");
        }

        for (text, named) in [("max-allowable-numa-nodes=7", "at least 8"), ("closest=true", "\"closest\"")] {
            assert!(TopologyOptions::parse(&pairs(text)).unwrap_err().contains(named), "{text}");
        }
    }
}
