//! Claims and slices whose cost lies in what they mean: selectors that are slow to compile or to evaluate, and constraints that
//! make the allocator backtrack. Edits by the schema never find these, since to the schema an expression is any string.

use serde_json::{Value, json};
use xebec_api::meta;
use xebec_store_rng::SeededRng;

const DRIVER: &str = "gpu.example.com";
/// The API's limits: of a claim's requests, of its constraints and of a request's selectors; and of a slice's devices.
const LIST_ITEMS_MAX: usize = 32;
const DEVICES_MAX: usize = 128;
/// Sizes within an expression. The API server's cost estimate rejects the largest, and those just below are wanted.
const SIZES: [usize; 6] = [2, 10, 30, 60, 100, 400];

/// The object with a costly spec, if it is of a kind that has one. It may be invalid.
pub(super) fn costly(object: &Value, rng: &mut SeededRng) -> Option<Value> {
    let mut object = object.clone();
    match meta::kind(&object) {
        "DeviceClass" => object["spec"]["selectors"] = selectors(rng),
        "ResourceSlice" => object["spec"]["devices"] = devices(rng),
        "ResourceClaim" if rng.one_in(2) => object["spec"]["devices"] = constrained_requests(rng),
        "ResourceClaim" => {
            let exactly = json!({"deviceClassName": "gpu", "count": rng.pick(&[1, 32]), "selectors": selectors(rng)});
            object["spec"]["devices"] = json!({"requests": [{"name": "a", "exactly": exactly}]});
        }
        _ => return None,
    }
    Some(object)
}

/// A full slice. Each device has a model of its own, and one NUMA node has a device too few for a full claim.
fn devices(rng: &mut SeededRng) -> Value {
    let per_numa_node = *rng.pick(&[2, LIST_ITEMS_MAX - 1, DEVICES_MAX]);
    let device = |index: usize| {
        let model = format!("{}{index}", "A100 ".repeat(12));
        let attributes =
            json!({"index": {"int": index}, "numa": {"int": index / per_numa_node}, "model": {"string": model}});
        json!({"name": format!("d{index}"), "attributes": attributes})
    };
    (0..DEVICES_MAX).map(device).collect()
}

/// Many requests, each in many constraints.
fn constrained_requests(rng: &mut SeededRng) -> Value {
    let names: Vec<_> = (0..*rng.pick(&[3, 16, LIST_ITEMS_MAX])).map(|number| format!("r{number}")).collect();
    let request = |name| json!({"name": name, "exactly": {"deviceClassName": "gpu"}});
    let constraint = json!({"matchAttribute": format!("{DRIVER}/numa"), "requests": names});

    let constraints = vec![constraint; *rng.pick(&[1, LIST_ITEMS_MAX])];
    json!({"requests": names.iter().map(request).collect::<Vec<_>>(), "constraints": constraints})
}

fn selectors(rng: &mut SeededRng) -> Value {
    (0..*rng.pick(&[1, 4, LIST_ITEMS_MAX])).map(|_| json!({"cel": {"expression": expression(rng)}})).collect()
}

/// Each is true in the end, so that the next selector is evaluated too.
fn expression(rng: &mut SeededRng) -> String {
    let size = *rng.pick(&SIZES);
    let list = format!("{:?}", Vec::from_iter(0..size));
    let text = "a".repeat(size);
    let index = format!("string(device.attributes['{DRIVER}'].index)");

    match rng.below(6) {
        // Folding the case of a wide range is slow, and a pattern that differs for each device is compiled for each.
        0 => format!("!device.driver.matches('(?i){}' + {index})", r"[\\x{100}-\\x{10ffff}]".repeat(size)),
        1 => format!("!device.driver.matches('(a{{1,{size}}}){{1,2}}b' + {index})"),
        2 => format!("cel.bind(l, {list}, !l.exists(a, l.exists(b, l.exists(c, a + b + c < 0))))"),
        3 => format!("{list}.map(a, {list}).all(l, l.all(b, b >= 0))"),
        4 => format!("cel.bind(s, '{text}', s.replace('a', s).replace('a', s).size() > 0)"),
        _ => format!("{list}.all(a, !'{text}'.split('').exists(c, c == {index}))"),
    }
}
