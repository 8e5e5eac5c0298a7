//! The examples of the crates' docs.

#[test]
fn cel() {
    use serde_json::json;
    use xebec_cel::{Environment, Type};

    let environment = Environment::default().variable("claims", Type::map(Type::String, Type::Dyn));
    let program = environment.compile("'oidc:' + claims.sub", &[Type::String]).unwrap();
    assert_eq!(program.evaluate_json(&[("claims", &json!({"sub": "jo"}))]), Ok(json!("oidc:jo")));
}
