//! Tests of the selector as a worker uses it.
use super::*;

fn text() -> Vec<u8> {
    crate::noise(4096, 1)
        .iter()
        .flat_map(|byte| format!("{} ", u32::from(*byte).pow(3)).into_bytes())
        .collect()
}

fn conditions(mbit_per_s: u64) -> Conditions {
    Conditions {
        link_bytes_per_s: Some(mbit_per_s * 125_000),
        cores_thousandths: 1000,
        configured: Configured::Auto,
    }
}

fn choose(selector: &mut CodecSelector, plain: &[u8], conditions: Conditions) -> Decision {
    selector.choose(plain, &conditions, &mut ObjectState::default())
}

/// A selector whose model adds `leaf` to the logarithm of every ratio.
fn with_model(leaf: f32, role: ModelRole) -> CodecSelector {
    let mut selector = CodecSelector::new();
    selector.set_model(Some(Arc::new(Forest::new(forest::tests::parts([leaf; 4])).unwrap())), role);
    selector
}

#[test]
fn packs_get_a_higher_level_than_chunks_with_the_same_sample() {
    let levels = |object: ObjectState| -> u8 {
        let level =
            |rate| CodecSelector::new().choose(&text(), &conditions(rate), &mut { object }).choice.level();
        [100, 200, 400].into_iter().map(level).sum()
    };
    assert!(levels(ObjectState::for_packs()) > levels(ObjectState::default()));
}

#[test]
fn unknown_link_rate_selects_default_level() {
    let conditions = Conditions { link_bytes_per_s: None, ..conditions(1) };
    assert_eq!(choose(&mut CodecSelector::new(), &text(), conditions), Decision::preset(Choice::ZSTD_3));
}

#[test]
fn configuration_wins_over_the_model() {
    let mut selector = with_model(5.0, ModelRole::Acting);
    for choice in [Choice::RAW, Choice::LZ4, Choice::SNAPPY, Choice::zstd(22)] {
        let conditions = Conditions { configured: Configured::Fixed(choice), ..conditions(10_000) };
        assert_eq!(choose(&mut selector, &text(), conditions), Decision::preset(choice));
    }
}

#[test]
fn random_data_goes_raw() {
    let mut selector = CodecSelector::new();
    for seed in 1..=50 {
        for length in [1024, 8192, 64 << 10] {
            assert_eq!(choose(&mut selector, &crate::noise(length, seed), conditions(1)).choice, Choice::RAW);
        }
    }
}

/// Returns the indices of the blocks that are probed, out of `count`. Only the block `compressed` gets smaller.
fn probed(count: usize, compressed: Option<usize>) -> Vec<usize> {
    let (mut selector, mut object, text) = (CodecSelector::new(), ObjectState::default(), text());
    let conditions = Conditions { configured: Configured::Fixed(Choice::ZSTD_3), ..conditions(100) };
    let is_probed = |block: &usize| {
        let decision = selector.choose(&text, &conditions, &mut object);
        let coded_length = if compressed == Some(*block) { 1 } else { text.len() };
        let outcome = Outcome { choice: decision.choice, coded_length, ..Outcome::raw(text.len()) };
        selector.record(&decision, &mut object, &outcome);
        decision.choice != Choice::RAW
    };
    (0..count).filter(is_probed).collect()
}

#[test]
fn incompressible_blocks_back_off_exponentially() {
    assert_eq!(probed(170, None), [0, 2, 5, 10, 19, 36, 69, 102, 135, 168]);
}

#[test]
fn compressible_block_resets_backoff() {
    assert_eq!(probed(30, Some(19)), [0, 2, 5, 10, 19, 20, 22, 25]);
}

#[test]
fn only_an_acting_model_decides_and_one_block_in_100_is_a_trial() {
    let text = text();
    let heuristic = choose(&mut CodecSelector::new(), &text, conditions(10)).choice;
    assert_ne!(heuristic, Choice::RAW);
    for (role, rule, choice, trial_count) in [
        (ModelRole::Unused, Rule::Heuristic, heuristic, 0),
        (ModelRole::Shadow, Rule::Heuristic, heuristic, 3),
        (ModelRole::Acting, Rule::Model, Choice::RAW, 3),
    ] {
        // This model predicts that nothing is compressible.
        let mut selector = with_model(5.0, role);
        let decisions: Vec<Decision> =
            (0..300).map(|_| choose(&mut selector, &text, conditions(10))).collect();
        assert!(
            decisions.iter().all(|decision| (decision.rule, decision.choice) == (rule, choice)),
            "{role:?}"
        );
        let trials = decisions.iter().filter_map(|decision| decision.trial);
        let pairs: Vec<_> = trials.map(|trial| (trial.heuristic, trial.model)).collect();
        assert_eq!(pairs, vec![(heuristic, Choice::RAW); trial_count]);
    }
}

#[test]
fn the_heuristic_decides_if_the_model_cannot() {
    let text = text();
    let expected = choose(&mut CodecSelector::new(), &text, conditions(10));
    let narrow = ForestParts { highest: [1.0; FEATURES], ..forest::tests::parts([5.0; 4]) };
    for (parts, abstention) in [
        (None, Abstention::Missing),
        (Some(narrow), Abstention::OutOfRange),
        (Some(forest::tests::parts([f32::MAX; 4])), Abstention::NotFinite),
    ] {
        let mut selector = CodecSelector::new();
        selector.set_model(parts.map(|parts| Arc::new(Forest::new(parts).unwrap())), ModelRole::Acting);
        let decision = choose(&mut selector, &text, conditions(10));
        assert_eq!(decision, Decision { abstention: Some(abstention), ..expected });
    }
    let short = choose(&mut with_model(5.0, ModelRole::Acting), &text[..MODEL_BYTES_MIN - 1], conditions(10));
    assert_eq!((short.rule, short.abstention), (Rule::Heuristic, None));
}

/// Raw chunks are not timed, so a host that was briefly overloaded would otherwise never compress again.
#[test]
fn compression_resumes_after_the_host_seemed_too_slow() {
    let (mut selector, text) = (CodecSelector::new(), text());
    selector.set_cost_model(CostModel::with_slowdown(50.0));
    let first = (0..200).position(|_| choose(&mut selector, &text, conditions(1000)).choice != Choice::RAW);
    assert!(first.is_some_and(|first| first > 0), "{first:?}");
}
