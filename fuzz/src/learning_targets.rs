//! Fuzz targets for the readers of model files and of bandwidth traces.
use std::collections::BTreeMap;
use std::sync::LazyLock;

use dwcp_compression::selector::Features;
use dwcp_evaluate::traces::{self, Content};
use dwcp_inference::allocator::OBSERVATIONS;
use dwcp_inference::catalog::AnyModel;
use dwcp_inference::model::{Component, Tensor, encode};

/// The largest number of edits in one input.
const EDITS_MAX: usize = 16;

static SHIPPED: LazyLock<[AnyModel; 3]> = LazyLock::new(|| {
    Component::ALL.map(|component| AnyModel::shipped(component).expect("shipped models load"))
});

/// Reads the input as a model file. The hash stops most inputs, so this covers the container.
pub(super) fn model_file(bytes: &[u8]) {
    if let Ok(model) = AnyModel::load(bytes) {
        run(&model);
    }
}

pub(super) fn model_file_seeds() -> Vec<Vec<u8>> {
    let tensor = Tensor { shape: vec![2, 1], values: vec![1.0, -2.0] };
    let tensors = BTreeMap::from([("base".to_owned(), tensor)]);
    SHIPPED.iter().map(|model| encode(model.file().card(), &tensors).expect("the shape is right")).collect()
}

/// Applies the input as edits to a shipped model and gives the result a correct hash. This covers each component's
/// checks, and inference with every model that they accept.
pub(super) fn model_edits(bytes: &[u8]) {
    let Some((which, edits)) = bytes.split_first() else { return };
    let file = SHIPPED[usize::from(*which) % SHIPPED.len()].file();
    let (mut card, mut tensors) = (file.card().clone(), file.tensors().clone());
    for edit in edits.as_chunks::<9>().0.iter().take(EDITS_MAX) {
        let [kind, tensor, index @ .., a, b, c, d] = *edit;
        let index = usize::from_le_bytes([index[0], index[1], index[2], 0, 0, 0, 0, 0]);
        let (value, position) = (f32::from_le_bytes([a, b, c, d]), usize::from(tensor) % tensors.len());
        let tensor = tensors.values_mut().nth(position).expect("the position is in range");
        let (length, ranges) = (tensor.values.len(), card.feature_ranges.len());
        match kind % 6 {
            0 if length > 0 => tensor.values[index % length] = value,
            // Indices and counts are stored as whole numbers.
            1 if length > 0 => tensor.values[index % length] = f32::from(i16::from_le_bytes([a, b])),
            2 => tensor.values.fill(value),
            3 if !tensor.shape.is_empty() => {
                tensor.shape[0] = index % (tensor.shape[0] + 2);
                tensor.values.resize(tensor.shape.iter().product(), 0.0);
            }
            4 => tensor.shape = if a % 2 == 0 { vec![length] } else { vec![1, length] },
            5 if ranges > 0 => drop(card.feature_ranges.remove(index % ranges)),
            _ => {}
        }
    }
    model_file(&encode(&card, &tensors).expect("the edits keep shapes and values consistent"));
}

pub(super) fn model_edit_seeds() -> Vec<Vec<u8>> {
    (0..3).map(|which| vec![which, 1, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1, 7, 0, 0, 0, 0, 0x80, 0x3f]).collect()
}

/// Runs a model on the middle of its training range. It may give any numbers, but must not panic or hang.
fn run(model: &AnyModel) {
    let ranges = &model.file().card().feature_ranges;
    let middle = |index: usize| ranges.get(index).map_or(0.0, |range| range.min.midpoint(range.max));
    match model {
        AnyModel::Compression(loaded) => {
            std::hint::black_box(
                loaded.model.forest().predict(&Features(std::array::from_fn(middle))).is_ok(),
            );
        }
        AnyModel::Predictor(loaded) => {
            std::hint::black_box(loaded.model.run(&[std::array::from_fn(middle); 2]));
        }
        AnyModel::Allocator(loaded) => {
            std::hint::black_box(loaded.model.action(&std::array::from_fn::<_, OBSERVATIONS, _>(middle)));
        }
    }
}

/// Reads the input as a trace. Every accepted series is finite and in order of time.
pub(super) fn trace(bytes: &[u8]) {
    for part in traces::parse(bytes).into_iter().flatten() {
        let Content::Series(series) = part.content else { continue };
        assert!(series.samples.iter().all(|sample| sample.time_s.is_finite() && sample.value.is_finite()));
        assert!(series.samples.is_sorted_by(|earlier, later| earlier.time_s <= later.time_s));
        assert!(series.duration_s() > 0.0 && series.bins(30.0, 100).len() <= 100);
    }
}

/// Seeds for [`trace`] that reach the readers of JSON, which mutations of a table would not find.
pub(super) fn json_trace_seeds() -> Vec<Vec<u8>> {
    let texts = [
        r#"{"data":{"result":[{"metric":{"__name__":"tx_bytes_total"},"values":[[0,"1"],[5,"7"],[9,"9"]]}]}}"#,
        r#"[{"metric":{"peer":"a"},"values":[[0,"1.5"],[5,"NaN"],[9,"2"]]}]"#,
        r#"{"start":{"connected":[],"timestamp":{"timesecs":9}},"intervals":[{"sum":{"start":0,"end":1,"bits_per_second":5}},{"sum":{"start":1,"end":2,"bits_per_second":7}}]}"#,
        r#"{"event":"interval","data":{"sum":{"start":0,"end":1,"bits_per_second":5}}} {"error":"failed"}"#,
    ];
    texts.map(|text| text.as_bytes().to_vec()).into()
}

pub(super) fn trace_seeds() -> Vec<Vec<u8>> {
    let texts = [
        "0 1.5\n2.5 3\n4 0\n",
        "sep=;\n0;1,5\n2,5;3\n4;0\n",
        "timestamp,value\n2026-01-01 00:00:00,5\n2026-01-01T00:05:00Z,7\n",
        "epoch;rtt;cp\n1;20.5;0\n241;31;1\n",
        "Timestamp,DL_bitrate,State\n2026.01.01_00.00.00,900,D\n2026.01.01_00.00.01,700,D\n",
        "TIMESTAMP,Size\n2026-01-01 00:00:00.5,10\n2026-01-01 00:00:02,20\n",
        "0 1 2 0\n0 3 4 0\n",
        "Time (ms),rx,tx_bytes\n0,950 kb/s,1\n5,\"1,020 kb/s\",7\n9,1 MiB/s,9\n",
        "date time mbps\n2026-01-01 1:00 PM 8\n2026-01-01 1:05 PM 9\n",
        "in out\n\n100: 1.0e+00 -nan\n130: 2.0e+00 4.0e+00\n",
    ];
    texts.map(|text| text.as_bytes().to_vec()).into()
}
