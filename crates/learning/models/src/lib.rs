//! A node's model files, and the process that trains new ones. Control uses this crate, and so does `dwcp ml` for the
//! work that needs no daemon. Every function blocks.
mod directory;
mod stored;
#[cfg(test)]
mod tests;
mod trainer;

pub use directory::{ChangeError, ModelDirectory, Version};
pub use stored::{ReadError, Role, Stored, read_model};
pub use trainer::{
    BUDGET_DEFAULT, BUDGET_MAX, Progress, TRAINER_ADVICE, TRAINER_NAME, TrainError, Trained, Training,
};
