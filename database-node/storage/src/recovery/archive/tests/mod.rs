mod archiver;
mod model;
mod planning;
mod retention;
