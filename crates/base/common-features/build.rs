//! The features of procedural macros' libraries are selected through build dependencies, which need a build script.
fn main() {}
