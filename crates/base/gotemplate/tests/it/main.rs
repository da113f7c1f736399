//! Tests the crate through its public API.

mod behaviour;
mod limits;
mod oracle;

use gotemplate::{Error, Inputs, Template};
use serde_json::Value;

const INPUTS: Inputs<'static> = Inputs {
    now: jiff::Timestamp::constant(1_700_000_000, 0),
    random: &|bytes| bytes.fill(0x5a),
};

fn render(source: &str, data: &Value) -> Result<String, Error> {
    Template::parse(source)?.render(data, INPUTS)
}

#[test]
fn fuzz_corpus() {
    let corpus = testkit::corpus!("template");
    testkit::replay(corpus, 2_000, gotemplate::fuzz::fuzz_template);
}
