mod archiver;
mod histories;
mod model;
mod planning;
mod retention;
