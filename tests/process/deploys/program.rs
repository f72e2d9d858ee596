//! The program for the tests of deploys. `RELEASE` chooses its modules: 0 has only the steady one.

mod releases;

use actix_web::web::{Data, Json, Path};
use releases::{CarelessReading, Meter, Peaks, PeaksV1, ReadingV1, ReadingV2, Register, Steady, Tally};
use ringwork::prelude::*;

fn with<V: Register<Config: Default>>(modules: Modules) -> Modules {
    let write = async |calls: Data<Service<V>>, path: Path<(String, i64)>| {
        Ok::<_, Problem>(Json(V::write(&calls, &path.0, path.1).await?))
    };
    let read = async |calls: Data<Service<V>>, key: Path<String>| {
        Ok::<_, Problem>(Json(V::read(&calls, &key).await?))
    };
    let count = async |calls: Data<Service<V>>| Ok::<_, Problem>(Json(V::count(&calls).await?));

    modules.vnode::<V>(Default::default(), move |app| {
        app.route(&format!("/{}", V::SERVICE), web::get().to(count));
        app.route(&format!("/{}/{{key}}", V::SERVICE), web::get().to(read));
        app.route(&format!("/{}/{{key}}/{{number}}", V::SERVICE), web::put().to(write));
    })
}

fn main() -> std::process::ExitCode {
    let steady = with::<OfItems<Steady>>(Modules::default());
    let later = |modules| with::<OfActor<Tally<i64>>>(with::<OfItems<Peaks>>(modules));
    ringwork::program::run(match std::env::var("RELEASE").as_deref() {
        Ok("1") => with::<Meter<ReadingV1>>(with::<OfActor<Tally<u64>>>(with::<OfItems<PeaksV1>>(steady))),
        Ok("2") => with::<Meter<ReadingV2>>(later(steady)),
        Ok("3") => with::<Meter<CarelessReading>>(later(steady)),
        _ => steady,
    })
}
