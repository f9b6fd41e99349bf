//! Numeric functions.

use std::cmp::Ordering;

use super::{Call, DOUBLE, Function, INTEGER, Param, Returns, function};
use crate::expr::Expr;
use crate::expr::arithmetic::{double, negate, overflow};
use crate::value::{DataError, Datum, Decimal, Rounding, Type};

/// The mean radius of the WGS 84 ellipsoid.
const EARTH_RADIUS_KM: f64 = 6371.0088;

const SAME_TYPE: Returns = Returns::Computed(|args| args[0].ty());

macro_rules! real {
    ($name:literal, $method:ident) => {
        function(&[$name], &[DOUBLE], Type::Double, |c| {
            Ok(double(c.double(0).$method()))
        })
    };
}

pub(super) static FUNCTIONS: &[Function] = &[
    function(&["ABS"], &[Param::Number], Type::Any, abs).returning(SAME_TYPE),
    function(&["SIGN"], &[Param::Number], Type::Integer, |c| {
        Ok(if c.values[0].is_nan() {
            Datum::Null
        } else {
            Datum::Integer(sign(c) as i64)
        })
    }),
    function(&["FLOOR"], &[Param::Number], Type::Any, |c| {
        round(c, Rounding::Floor)
    })
    .returning(ROUNDED),
    function(&["CEIL", "CEILING"], &[Param::Number], Type::Any, |c| {
        round(c, Rounding::Ceiling)
    })
    .returning(ROUNDED),
    function(&["ROUND"], &[Param::Number, INTEGER], Type::Any, |c| {
        round(c, Rounding::HalfUp)
    })
    .optional(1)
    .returning(ROUNDED),
    function(&["TRUNCATE"], &[Param::Number, INTEGER], Type::Any, |c| {
        round(c, Rounding::TowardZero)
    })
    .optional(1)
    .returning(ROUNDED),
    function(&["GREATEST"], &[Param::Value], Type::Any, |c| {
        extreme(c, Ordering::Greater)
    })
    .variadic()
    .returning(Returns::Common),
    function(&["LEAST"], &[Param::Value], Type::Any, |c| {
        extreme(c, Ordering::Less)
    })
    .variadic()
    .returning(Returns::Common),
    function(&["POWER", "POW"], &[DOUBLE, DOUBLE], Type::Double, |c| {
        let (base, exponent) = (c.double(0), c.double(1));
        // Java, and so Flink, has NaN here, and C has 1.
        let is_undefined = base.abs() == 1.0 && !exponent.is_finite();
        Ok(double(if is_undefined {
            f64::NAN
        } else {
            base.powf(exponent)
        }))
    }),
    function(&["LOG"], &[DOUBLE, DOUBLE], Type::Double, log).optional(1),
    function(&["ATAN2"], &[DOUBLE, DOUBLE], Type::Double, |c| {
        Ok(double(c.double(0).atan2(c.double(1))))
    }),
    function(&["COT"], &[DOUBLE], Type::Double, |c| {
        Ok(double(c.double(0).tan().recip()))
    }),
    function(&["PI"], &[], Type::Double, |_| {
        Ok(double(std::f64::consts::PI))
    }),
    function(&["E"], &[], Type::Double, |_| {
        Ok(double(std::f64::consts::E))
    }),
    function(&["GEO_DISTANCE"], &[DOUBLE; 4], Type::Double, geo_distance),
    real!("SQRT", sqrt),
    real!("EXP", exp),
    real!("LN", ln),
    real!("LOG2", log2),
    real!("LOG10", log10),
    real!("SIN", sin),
    real!("COS", cos),
    real!("TAN", tan),
    real!("ASIN", asin),
    real!("ACOS", acos),
    real!("ATAN", atan),
    real!("SINH", sinh),
    real!("COSH", cosh),
    real!("TANH", tanh),
    real!("DEGREES", to_degrees),
    real!("RADIANS", to_radians),
];

/// A decimal rounded to a constant number of places has that scale, and one more digit for the carry.
const ROUNDED: Returns = Returns::Computed(|args| {
    let Type::Decimal { precision, scale } = args[0].ty() else {
        return args[0].ty();
    };
    let kept = match args.get(1).map(Expr::as_literal) {
        None => 0,
        Some(Some(Datum::Integer(places))) if *places >= scale.into() => return args[0].ty(),
        Some(Some(Datum::Integer(places))) => (*places).max(0) as u8,
        Some(_) => scale,
    };
    Type::Decimal {
        precision: (precision - scale + kept + 1).min(Decimal::MAX_DIGITS),
        scale: kept,
    }
});

fn sign(call: &Call<'_>) -> Ordering {
    call.values[0].total_cmp(&Datum::Integer(0))
}

fn abs(call: &Call<'_>) -> Result<Datum, DataError> {
    let value = &call.values[0];
    if sign(call).is_lt() {
        negate(value, call.ty)
    } else {
        Ok(value.clone())
    }
}

fn log(call: &Call<'_>) -> Result<Datum, DataError> {
    match call.values.len() {
        1 => Ok(double(call.double(0).ln())),
        _ => Ok(double(call.double(1).ln() / call.double(0).ln())),
    }
}

fn round(call: &Call<'_>, rounding: Rounding) -> Result<Datum, DataError> {
    let places = call.integer(1);
    if let Datum::Double(value) = call.values[0] {
        return Ok(double(round_double(value, places, rounding)));
    }
    let rounded = call.values[0]
        .as_decimal()
        .and_then(|value| value.round(places, rounding));
    let rounded = rounded.and_then(|value| Datum::exact(value).cast(call.ty).ok());
    rounded.ok_or_else(|| overflow(call.ty))
}

/// Rounds the shortest decimal text of the value, as Flink does: `ROUND(2.675e0, 2)` is 2.68.
fn round_double(value: f64, places: i64, rounding: Rounding) -> f64 {
    if let Some(rounded) = Decimal::from_f64(value).and_then(|value| value.round(places, rounding))
    {
        return rounded.to_f64();
    }
    let factor = 10f64.powi(places.clamp(-308, 308) as i32);
    let scaled = value * factor;
    match rounding {
        // The value has no digits at the place that is rounded.
        _ if scaled.abs() >= 1e17 => value,
        Rounding::HalfUp => scaled.round() / factor,
        Rounding::TowardZero => scaled.trunc() / factor,
        Rounding::Floor => scaled.floor() / factor,
        Rounding::Ceiling => scaled.ceil() / factor,
    }
}

fn extreme(call: &Call<'_>, wanted: Ordering) -> Result<Datum, DataError> {
    let mut best = &call.values[0];
    for value in &call.values[1..] {
        let order = if call.ty == Type::Any {
            value.compare_undeclared(best)?
        } else {
            value.compare(best)?
        };
        if order == wanted {
            best = value;
        }
    }
    Ok(best.clone())
}

/// The haversine formula.
fn geo_distance(call: &Call<'_>) -> Result<Datum, DataError> {
    let angle = |index: usize, name: &str, limit: f64| match call.double(index) {
        degrees if degrees.abs() <= limit => Ok(degrees.to_radians()),
        degrees => Err(DataError::new(format!(
            "the {name} {degrees:?} is not between -{limit} and {limit}"
        ))),
    };
    let (lat1, lon1) = (angle(0, "latitude", 90.0)?, angle(1, "longitude", 360.0)?);
    let (lat2, lon2) = (angle(2, "latitude", 90.0)?, angle(3, "longitude", 360.0)?);
    let haversine = |angle: f64| (angle / 2.0).sin().powi(2);
    let h = haversine(lat2 - lat1) + lat1.cos() * lat2.cos() * haversine(lon2 - lon1);
    Ok(double(
        2.0 * EARTH_RADIUS_KM * h.clamp(0.0, 1.0).sqrt().asin(),
    ))
}
