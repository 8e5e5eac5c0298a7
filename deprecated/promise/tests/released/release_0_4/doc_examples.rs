//! The examples of the crates' docs.

#[test]
fn cel() {
    use serde_json::json;
    use xebec_cel::{Environment, Type};

    let environment = Environment::default().variable("claims", Type::map(Type::String, Type::Dyn));
    let program = environment.compile("'oidc:' + claims.sub", &[Type::String]).unwrap();
    assert_eq!(program.evaluate_json(&[("claims", &json!({"sub": "jo"}))]), Ok(json!("oidc:jo")));
}

#[test]
fn scheduler_core() -> Result<(), Box<dyn std::error::Error>> {
    use serde_json::{from_value, json};
    use xebec_scheduler_core::{Decision, Profile, Snapshot};

    let mut snapshot = Snapshot::new();
    snapshot.set_node(&from_value(json!({
        "metadata": {"name": "n1"},
        "status": {"allocatable": {"cpu": "2", "memory": "4Gi", "pods": "110"}},
    }))?);

    let asking = |cpu: &str| {
        from_value(json!({
            "metadata": {"namespace": "default", "name": "web", "uid": "1"},
            "spec": {"containers": [{"name": "web", "resources": {"requests": {"cpu": cpu}}}]},
        }))
    };
    let profile = Profile::default();

    assert_eq!(profile.schedule(&snapshot, &asking("500m")?), Decision::Bind { node: "n1".to_owned() });

    let Decision::Unfit(unfit) = profile.schedule(&snapshot, &asking("3")?) else { panic!("the pod fits") };
    assert_eq!(unfit.to_string(), "0/1 nodes are available: 1 Insufficient cpu.");
    Ok(())
}
