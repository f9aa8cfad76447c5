//! Forward passes of neural network layers at batch size 1.
use crate::model::{ModelError, ModelFile};

/// A fully connected layer.
#[derive(Debug, Clone, PartialEq)]
pub struct Dense {
    /// Row-major `[inputs, outputs]`, which is the layout of burn's `Linear`.
    weight: Vec<f32>,
    bias: Vec<f32>,
}

impl Dense {
    /// Loads the tensors `NAME.weight`, of shape `[inputs, outputs]`, and `NAME.bias`.
    ///
    /// # Errors
    /// If a tensor is absent or has another shape, or the layer has no output.
    pub fn load(file: &ModelFile, name: &str, inputs: usize, outputs: usize) -> Result<Self, ModelError> {
        if outputs == 0 {
            return Err(ModelError::Structure(format!("the layer {name:?} has no output")));
        }
        Ok(Self {
            weight: file.values(&format!("{name}.weight"), &[inputs, outputs])?.to_vec(),
            bias: file.values(&format!("{name}.bias"), &[outputs])?.to_vec(),
        })
    }

    /// Sets `output` to `input * weight + bias`.
    ///
    /// # Panics
    /// If a slice does not have the layer's size.
    pub fn forward(&self, input: &[f32], output: &mut [f32]) {
        assert_eq!(input.len() * self.bias.len(), self.weight.len());
        output.copy_from_slice(&self.bias);
        for (value, row) in input.iter().zip(self.weight.chunks_exact(self.bias.len())) {
            for (sum, weight) in output.iter_mut().zip(row) {
                *sum += value * weight;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layer_multiplies_by_rows_of_inputs() {
        let layer = Dense { weight: vec![1.0, 2.0, 3.0, 4.0, 5.0, 6.0], bias: vec![0.5, 0.0, -1.0] };
        let mut output = [9.0; 3];
        layer.forward(&[1.0, 10.0], &mut output);
        assert_eq!(output, [41.5, 52.0, 62.0]);
    }
}
