//! Coordinates of cities and cloud regions, so that a region with such a name needs none.

use crate::spec::Region;

/// Degrees north and east, the city, and the regions of AWS, Google Cloud, Azure and Hetzner in or near it.
const PLACES: &str = "
    52.4 4.9 amsterdam westeurope europe-west4
    33.7 -84.4 atlanta
    -36.8 174.8 auckland newzealandnorth
    26.1 50.6 bahrain me-south-1
    13.0 77.6 bangalore bengaluru
    13.8 100.5 bangkok ap-southeast-7
    52.5 13.4 berlin europe-west10
    50.8 4.4 brussels europe-west1
    51.0 -114.1 calgary ca-west-1
    -33.9 18.4 capetown af-south-1 southafricawest
    41.9 -87.6 chicago northcentralus
    32.8 -96.8 dallas us-south1
    28.6 77.2 delhi asia-south2
    39.7 -105.0 denver
    25.2 55.3 dubai me-central-1 uaenorth
    53.3 -6.3 dublin ireland eu-west-1 northeurope
    50.5 12.4 falkenstein fsn1
    50.1 8.7 frankfurt eu-central-1 europe-west3 germanywestcentral
    60.2 24.9 helsinki europe-north1 hel1
    22.3 114.2 hongkong ap-east-1 asia-east2 eastasia
    17.4 78.5 hyderabad ap-south-2
    41.6 -93.6 iowa us-central1 centralus
    -6.2 106.8 jakarta ap-southeast-3 asia-southeast2
    -26.2 28.0 johannesburg africa-south1 southafricanorth
    36.2 -115.1 lasvegas us-west4
    51.5 -0.1 london eu-west-2 europe-west2 uksouth
    34.1 -118.2 losangeles us-west2
    40.4 -3.7 madrid eu-south-2 europe-southwest1 spaincentral
    -37.8 145.0 melbourne ap-southeast-4 australia-southeast2 australiasoutheast
    25.8 -80.2 miami
    45.5 9.2 milan eu-south-1 europe-west8 italynorth
    45.5 -73.6 montreal ca-central-1 northamerica-northeast1
    19.1 72.9 mumbai ap-south-1 asia-south1 westindia
    40.7 -74.0 newyork
    49.5 11.1 nuremberg nbg1
    40.0 -83.0 ohio us-east-2 us-east5
    45.8 -119.7 oregon us-west-2 us-west1
    34.7 135.5 osaka ap-northeast-3 asia-northeast2 japanwest
    59.9 10.8 oslo norwayeast
    48.9 2.4 paris eu-west-3 europe-west9 francecentral
    33.4 -112.1 phoenix westus3
    18.5 73.9 pune centralindia
    29.4 -98.5 sanantonio southcentralus
    37.8 -122.4 sanfrancisco us-west-1 westus
    -33.4 -70.7 santiago southamerica-west1
    -23.5 -46.6 saopaulo sa-east-1 southamerica-east1 brazilsouth
    47.6 -122.3 seattle westus2
    37.6 127.0 seoul ap-northeast-2 asia-northeast3 koreacentral
    1.3 103.8 singapore ap-southeast-1 asia-southeast1 southeastasia
    33.2 -80.0 southcarolina us-east1
    59.3 18.1 stockholm eu-north-1 swedencentral
    -33.9 151.2 sydney ap-southeast-2 australia-southeast1 australiaeast
    25.0 121.6 taipei asia-east1
    32.1 34.8 telaviv il-central-1 me-west1 israelcentral
    35.7 139.7 tokyo ap-northeast-1 asia-northeast1 japaneast
    43.7 -79.4 toronto northamerica-northeast2 canadacentral
    48.2 16.4 vienna
    39.0 -77.5 virginia ashburn us-east-1 us-east4 eastus eastus2
    52.2 21.0 warsaw europe-central2 polandcentral
    47.4 8.5 zurich eu-central-2 europe-west6 switzerlandnorth";

/// The region with a well-known name. Case does not matter, nor do the hyphens and spaces in a city's name.
pub fn known_region(name: &str) -> Option<Region> {
    let lower = name.to_lowercase();
    // `us-east-1` and `us-east1` are different places, so cloud regions must match exactly.
    let city: String = lower.chars().filter(|c| !"-_ ".contains(*c)).collect();
    PLACES.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        let (latitude, longitude) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        words.any(|word| word == lower || word == city).then(|| Region {
            name: name.to_owned(),
            latitude,
            longitude,
            ..Default::default()
        })
    })
}

/// The names that [`known_region`] knows, in lower case.
pub fn known_region_names() -> impl Iterator<Item = &'static str> {
    PLACES.lines().flat_map(|line| line.split_whitespace().skip(2))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_name_has_one_place_and_similar_names_of_two_clouds_differ() {
        let names: Vec<&str> = known_region_names().collect();
        assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len());
        assert!(names.iter().all(|name| known_region(name).is_some()));
        let latitude = |name| known_region(name).map(|region| region.latitude);
        assert_eq!(
            ["us-east-1", "us-east1", "New York", "atlantis"].map(latitude),
            [Some(39.0), Some(33.2), Some(40.7), None]
        );
    }
}
