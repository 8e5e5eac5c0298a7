//! End to end: a three-master cluster runs real containers and survives losing its leader, as seen by a stock kubectl. Waits
//! have generous limits; the benchmark measures speed.

mod addons;
mod applications;
mod containers;
mod failover;
mod hollow;
mod networking;
mod nodes;
mod setting;
mod volumes;

use setting::Setting;

/// Without containers, and with nothing that needs root.
#[test]
fn a_hollow_cluster_runs_a_deployment() {
    hollow::a_deployment_becomes_available().expect("hollow nodes take pods");
}

type Step = fn(&Setting) -> anyhow::Result<()>;

#[test]
fn the_main_job_runs_end_to_end() {
    let setting = Setting::up().expect("the cluster comes up");

    let steps: [(&str, Step); 16] = [
        ("guestbook is applied and rolls out", applications::apply_and_roll_out),
        ("kubectl's verbs and tables", applications::kubectl_verbs),
        ("pods reach each other by name and address across nodes", containers::network),
        ("a killed container restarts, a deleted pod is replaced", containers::replacement),
        ("a StatefulSet finds its data again", volumes::data_outlives_its_pod),
        ("NetworkPolicies block and admit", networking::policies_block_and_admit),
        ("a node's network outlives its agent and its masters", networking::network_outlives_agent_and_masters),
        ("a load balancer's address moves when its node dies", networking::load_balancer_moves),
        ("the store's leader is killed while clients write", failover::kill_store_leader),
        ("the controllers' leader is killed", failover::kill_controllers_leader),
        ("a third node joins with a token", nodes::third_node_joins),
        ("a node dies and its pods move", nodes::node_dies),
        ("both IP families cross a router", networking::dual_stack_across_a_router),
        ("a node has the usual paths and port 53 to itself", addons::node_is_like_a_machine),
        ("a node gives up its network for another plugin's", addons::network_is_switched_off),
        ("a second start resumes the cluster with its data", failover::whole_cluster_restarts),
    ];

    for (title, step) in steps {
        eprintln!("--- {title}");
        let started = std::time::Instant::now();
        if let Err(error) = step(&setting) {
            setting.show_logs();
            panic!("{title}: {error:#}");
        }
        eprintln!("    done in {:.1} s", started.elapsed().as_secs_f64());
    }

    setting.down_leaves_nothing().expect("down leaves nothing behind");
}
