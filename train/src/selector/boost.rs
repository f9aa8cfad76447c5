//! Gradient boosting (Friedman 2001) with the Huber loss, on smartcore's regression trees. smartcore's own booster does not
//! expose its trees, and a single tree exposes its nodes only through serde.
use anyhow::{Result, anyhow, ensure};
use dwcp_compression::selector::{CANDIDATES, FEATURES, Features, PerCandidate, Trees};
use serde::Deserialize;
use smartcore::linalg::basic::matrix::DenseMatrix;
use smartcore::tree::decision_tree_regressor::{DecisionTreeRegressor, DecisionTreeRegressorParameters};

const DEPTH: usize = 5;
const LEARNING_RATE: f64 = 0.2;
const LEAF_ROWS_MIN: usize = 4;
/// Errors of the logarithm beyond this bound count linearly, so that nearly empty chunks do not dominate.
const HUBER_DELTA: f64 = 0.5;

/// The errors of the heuristic on one chunk, for the candidates that were measured.
pub(super) struct Row {
    pub(super) features: Features,
    pub(super) errors: PerCandidate<Option<f32>>,
    pub(super) weight: f64,
}

/// Fits the shared ensemble to the mean error of each row, and one ensemble per candidate to the remainder.
pub(super) fn fit(rows: &[Row], count: usize) -> Result<Trees> {
    let rows: Vec<&Row> = rows.iter().filter(|row| row.errors.iter().any(Option::is_some)).collect();
    let mut trees = Trees { count, depth: DEPTH, ..Trees::default() };
    let mean = |row: &Row| {
        let errors = row.errors.iter().flatten();
        f64::from(errors.clone().sum::<f32>()) / errors.count() as f64
    };
    let mut targets: Vec<Target<'_>> = rows.iter().map(|row| Target { row, residual: mean(row) }).collect();
    boost(&mut targets, &mut trees)?;
    for candidate in 0..CANDIDATES.len() {
        let remainder = |target: &Target<'_>| {
            let shared = mean(target.row) - target.residual;
            target.row.errors[candidate].map(|error| f64::from(error) - shared)
        };
        let measured = targets
            .iter()
            .filter_map(|target| Some(Target { row: target.row, residual: remainder(target)? }));
        boost(&mut measured.collect::<Vec<_>>(), &mut trees)?;
    }
    Ok(trees)
}

struct Target<'a> {
    row: &'a Row,
    residual: f64,
}

/// Appends one ensemble to `trees`, and subtracts its output from the residuals.
fn boost(targets: &mut [Target<'_>], trees: &mut Trees) -> Result<()> {
    let failed = |error| anyhow!("cannot fit a tree: {error}");
    let values = targets.iter().flat_map(|target| target.row.features.0.map(f64::from)).collect();
    let inputs = DenseMatrix::new(targets.len(), FEATURES, values, false).map_err(failed)?;
    let weights: Vec<f64> = targets.iter().map(|target| target.row.weight).collect();
    for _ in 0..trees.count {
        let gradients: Vec<f64> =
            targets.iter().map(|target| target.residual.clamp(-HUBER_DELTA, HUBER_DELTA)).collect();
        let parameters = DecisionTreeRegressorParameters {
            // smartcore counts the leaves as a level.
            max_depth: Some(DEPTH as u16 + 1),
            min_samples_leaf: LEAF_ROWS_MIN,
            min_samples_split: 2 * LEAF_ROWS_MIN,
            seed: Some(0),
        };
        let tree = DecisionTreeRegressor::fit_with_weights(&inputs, &gradients, &weights, parameters)
            .map_err(failed)?;
        for (target, output) in targets.iter_mut().zip(tree.predict(&inputs).map_err(failed)?) {
            target.residual -= LEARNING_RATE * output;
        }
        let nodes = Vec::<Node>::deserialize(&serde_json::to_value(&tree)?["tree_regressor"]["nodes"])?;
        append(&nodes, trees)?;
    }
    Ok(())
}

/// A node as smartcore serialises it. The root comes first.
#[derive(Deserialize)]
struct Node {
    output: f64,
    split_feature: u8,
    split_value: Option<f64>,
    true_child: Option<usize>,
    false_child: Option<usize>,
}

/// Appends a tree in level order. An early leaf becomes its own two children, which makes the tree complete.
fn append(nodes: &[Node], trees: &mut Trees) -> Result<()> {
    let mut level = vec![0];
    for _ in 0..DEPTH {
        let mut next = Vec::new();
        for index in level {
            let node = &nodes[index];
            trees.features.push(node.split_feature);
            trees.thresholds.push(node.split_value.unwrap_or(0.0) as f32);
            next.extend([node.true_child.unwrap_or(index), node.false_child.unwrap_or(index)]);
        }
        level = next;
    }
    ensure!(level.iter().all(|index| nodes[*index].true_child.is_none()), "a tree is deeper than requested");
    trees.leaves.extend(level.iter().map(|index| (LEARNING_RATE * nodes[*index].output) as f32));
    Ok(())
}
