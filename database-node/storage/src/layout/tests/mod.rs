mod keys;
mod readers;
mod segments;
