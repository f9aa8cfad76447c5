//! Inference for the learned parts: the compression selector, the bandwidth predictor and the allocator.
