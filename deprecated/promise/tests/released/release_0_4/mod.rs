mod client;
mod doc_examples;
