//! Input that is endless or multiplies itself is refused in little memory, and large input of real use is read.

mod registries;
mod stack_files;
