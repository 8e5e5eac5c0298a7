//! A history in the formats of other checkers, for a second opinion (`docs/testing/chaos-history.md`).

use std::collections::HashMap;

use serde_json::{Value, json};

use crate::history::{Action, History, MicroOperation, Operation, Outcome};

/// The register operations, as a JSON array that Go decodes into `[]porcupine.Operation`.
///
/// Porcupine knows only operations that took effect. So refused ones and unanswered reads are left out, and an unanswered
/// write returns at the end of time, which lets it take effect at any moment or, after all others, never.
pub fn porcupine(history: &History) -> String {
    let mut clients = Clients::default();
    let mut lines = Vec::new();

    for operation in &history.operations {
        let is_register = matches!(
            operation.action,
            Action::Read { .. } | Action::Write { .. } | Action::Delete { .. } | Action::Cas { .. }
        );
        if !is_register || operation.failed() || (operation.action.is_read() && operation.answer().is_none()) {
            continue;
        }

        let output = operation.answer().map_or_else(|| json!({"unknown": true}), |answer| json!(answer));
        let returned = i64::try_from(operation.effective_until()).unwrap_or(i64::MAX);
        let line = json!({
            "ClientId": clients.of(operation),
            "Input": operation.action,
            "Call": operation.invoked,
            "Output": output,
            "Return": returned,
        });
        lines.push(line.to_string());
    }
    format!("[\n{}\n]\n", lines.join(",\n"))
}

/// The transactions over lists, as a Jepsen history in EDN for Elle's `list-append` model.
pub fn elle(history: &History) -> String {
    let end = history.end();
    let mut clients = Clients::default();
    let mut events = Vec::new();

    for operation in &history.operations {
        let Action::Txn { ops } = &operation.action else { continue };
        let process = clients.of(operation);
        let kind = match operation.outcome {
            Outcome::Ok(_) => "ok",
            Outcome::Failed(_) => "fail",
            Outcome::Unknown(_) => "info",
        };

        let reads = operation.answer().and_then(|answer| answer.reads.as_deref()).unwrap_or_default();
        events.push((operation.invoked, "invoke", process, micro_operations(ops, &[])));
        events.push((operation.completed.unwrap_or(end), kind, process, micro_operations(ops, reads)));
    }

    // The sort is stable, so a process's events keep their order at equal times.
    events.sort_by_key(|(time, ..)| *time);
    let line = |(index, (time, kind, process, value)): (usize, &(u64, &str, usize, String))| {
        format!("{{:index {index}, :time {time}, :type :{kind}, :process {process}, :f :txn, :value [{value}]}}\n")
    };
    events.iter().enumerate().map(line).collect()
}

fn micro_operations(ops: &[MicroOperation], reads: &[Option<Vec<i64>>]) -> String {
    let edn = |(position, op): (usize, &MicroOperation)| {
        // JSON's string syntax is valid EDN.
        let key = Value::from(op.key());
        match (op, reads.get(position)) {
            (MicroOperation::Append { value, .. }, _) => format!("[:append {key} {value}]"),
            (MicroOperation::Read { .. }, Some(Some(list))) => {
                let elements: Vec<String> = list.iter().map(i64::to_string).collect();
                format!("[:r {key} [{}]]", elements.join(" "))
            }
            (MicroOperation::Read { .. }, _) => format!("[:r {key} nil]"),
        }
    };
    ops.iter().enumerate().map(edn).collect::<Vec<_>>().join(" ")
}

/// Numbers clients from 0. Both tools take a client with an unanswered request to be busy for ever, so it goes on under a
/// new number.
#[derive(Default)]
struct Clients {
    numbers: HashMap<u32, usize>,
    count: usize,
}

impl Clients {
    fn of(&mut self, operation: &Operation) -> usize {
        let number = *self.numbers.entry(operation.process).or_insert(self.count);
        self.count = self.count.max(number + 1);

        if matches!(operation.outcome, Outcome::Unknown(_)) {
            self.numbers.remove(&operation.process);
        }
        number
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        history::Answer,
        made::{failed, history, ok, unknown},
    };

    #[test]
    fn porcupine_gets_what_may_have_taken_effect() {
        let write = |value| Action::Write { key: "k".into(), value };
        let read = || Action::Read { key: "k".into() };
        let history = history(vec![
            unknown(7, 1, 2, write(1)),
            failed(7, 3, 4, write(2)),
            unknown(8, 3, 4, read()),
            ok(7, 5, 6, read(), Answer { value: Some(1), ..Answer::default() }),
        ]);

        let expected = json!([
            {"ClientId": 0, "Input": {"f": "write", "key": "k", "value": 1}, "Call": 1,
                "Output": {"unknown": true}, "Return": i64::MAX},
            {"ClientId": 1, "Input": {"f": "read", "key": "k"}, "Call": 5, "Output": {"value": 1}, "Return": 6},
        ]);
        assert_eq!(serde_json::from_str::<Value>(&porcupine(&history)).unwrap(), expected);
    }

    #[test]
    fn elle_gets_invocations_and_completions_in_order_of_time() {
        let txn = |value| Action::Txn {
            ops: vec![MicroOperation::Read { key: "a".into() }, MicroOperation::Append { key: "a".into(), value }],
        };
        let saw_one = Answer { reads: Some(vec![Some(vec![1]), None]), ..Answer::default() };
        let history = history(vec![unknown(3, 1, 4, txn(1)), failed(4, 2, 3, txn(2)), ok(3, 5, 6, txn(3), saw_one)]);

        let expected = [
            r#"{:index 0, :time 1, :type :invoke, :process 0, :f :txn, :value [[:r "a" nil] [:append "a" 1]]}"#,
            r#"{:index 1, :time 2, :type :invoke, :process 1, :f :txn, :value [[:r "a" nil] [:append "a" 2]]}"#,
            r#"{:index 2, :time 3, :type :fail, :process 1, :f :txn, :value [[:r "a" nil] [:append "a" 2]]}"#,
            r#"{:index 3, :time 4, :type :info, :process 0, :f :txn, :value [[:r "a" nil] [:append "a" 1]]}"#,
            r#"{:index 4, :time 5, :type :invoke, :process 2, :f :txn, :value [[:r "a" nil] [:append "a" 3]]}"#,
            r#"{:index 5, :time 6, :type :ok, :process 2, :f :txn, :value [[:r "a" [1]] [:append "a" 3]]}"#,
        ];
        assert_eq!(elle(&history).lines().collect::<Vec<_>>(), expected);
    }
}
