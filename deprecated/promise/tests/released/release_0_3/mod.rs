mod deployment;
mod doc_examples;
mod pod_plan;
mod registry;
mod testing;
