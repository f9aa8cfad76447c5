//! Tests that training works, and that the product runs the network that was trained.
use std::{fmt::Write, fs};

use dwcp_evaluate::{predictor::generated, traces::Series};
use dwcp_inference::predictor::{SHIPPED, model::OUTPUTS};

use super::*;

const TINY: TrainingSize = TrainingSize {
    steps: 60,
    batch: Shape { windows: 24, bins: 16 },
    generated_traces: 20,
    learning_rate: 0.02,
};

fn examples(seeds: std::ops::Range<u64>, rng: &mut StdRng) -> Examples {
    let recorded: Vec<Series> = seeds.map(|seed| generated::series(seed, 200)).collect();
    Examples::new(&recorded, 0, rng).unwrap()
}

#[test]
fn burn_and_the_product_agree_on_the_shipped_model() {
    let mut rng = StdRng::seed_from_u64(1);
    let file = ModelFile::parse(SHIPPED).unwrap();
    let (model, network) =
        (Model::from_file(&file).unwrap(), Network::from_file(&file, &Device::flex()).unwrap());
    assert_eq!(&network.tensors().unwrap(), file.tensors());
    let shape = Shape { windows: 4, bins: 60 };
    let batch = examples(0..4, &mut rng).batch(shape, &mut rng);
    let outputs = network::export(network.forward(&batch)).unwrap().values;
    assert!(outputs.iter().any(|output| output.abs() > 0.5));
    for (row, expected) in outputs.chunks(OUTPUTS).enumerate() {
        let (step, window) = (row / shape.windows, row % shape.windows);
        let inputs: Vec<_> = batch[..=step].iter().map(|steps| steps[window].input).collect();
        for (found, expected) in model.run(&inputs).into_iter().zip(expected) {
            assert!((found - expected).abs() <= 1e-5, "step {step}: {found} and {expected}");
        }
    }
}

#[test]
fn a_tiny_training_lowers_the_loss_on_other_traces() {
    let mut rng = StdRng::seed_from_u64(1);
    let unseen = examples(100..120, &mut rng).batch(Shape { windows: 64, bins: 16 }, &mut rng);
    let loss = |network: &Network| network::export(network.quantile_loss(&unseen)).unwrap().values[0];
    let network = Network::new(&mut rng, &Device::flex().autodiff());
    let before = loss(&network);
    let after = loss(&fit(network, &examples(0..20, &mut rng), TINY, None, &mut rng));
    assert!(after < 0.6 * before, "from {before} to {after}");
}

#[test]
fn equal_seeds_give_equal_models_and_too_little_data_is_an_error() {
    let data = tempfile::tempdir().unwrap();
    let run = |samples: usize, seed: u64| {
        let mut text = String::new();
        for sample in generated::series(1, samples).samples {
            writeln!(text, "{} {}", 30.0 * sample.time_s, sample.value).unwrap();
        }
        fs::write(data.path().join("to-paris.txt"), text).unwrap();
        let present = Some(ModelFile::parse(SHIPPED).unwrap());
        let request =
            Request { data: vec![data.path().to_owned()], sources: Vec::new(), seed, budget: None, present };
        train_with(&request, TrainingSize { steps: 3, ..TINY })
    };
    let first = run(100, 1).unwrap();
    assert!(first.model.card().parent.is_some() && first.validation.present.is_some());
    assert_eq!(run(100, 1).unwrap().model, first.model);
    assert_ne!(run(100, 2).unwrap().model.tensors(), first.model.tensors());
    assert!(run(99, 1).unwrap_err().to_string().contains("at least 100 samples"));
}
